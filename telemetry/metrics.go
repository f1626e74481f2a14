package telemetry

import (
	"bytes"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// Scrape renders the metrics of g as promhttp would for a request with these Accept and Accept-Encoding headers, and
// returns the response's header and body. If the metrics cannot be collected, it returns an error, which should not be
// shown to the client.
func Scrape(g prometheus.Gatherer, accept, acceptEncoding string) (header http.Header, body []byte, err error) {
	request := &http.Request{
		Header: http.Header{"Accept": {accept}, "Accept-Encoding": {acceptEncoding}},
		URL:    &url.URL{},
	}
	response := &scrapeWriter{header: http.Header{}}
	promhttp.HandlerFor(g, promhttp.HandlerOpts{EnableOpenMetrics: true}).ServeHTTP(response, request)

	if response.status > http.StatusOK {
		return nil, nil, errors.New(strings.TrimSpace(response.String()))
	}
	return response.header, response.Bytes(), nil
}

// scrapeWriter is an [http.ResponseWriter] that captures promhttp's response in memory, so that it can be sent through
// fasthttp.
type scrapeWriter struct {
	bytes.Buffer

	header http.Header
	status int
}

// Header implements [http.ResponseWriter].
func (w *scrapeWriter) Header() http.Header { return w.header }

// WriteHeader implements [http.ResponseWriter].
func (w *scrapeWriter) WriteHeader(status int) { w.status = status }

// RegisterBuildInfo registers gateway_build_info with the version, commit and Go version as labels.
// It panics if the metric is already registered.
func RegisterBuildInfo(reg prometheus.Registerer, version, commit, goVersion string) {
	labels := prometheus.Labels{"version": version, "commit": commit, "goversion": goVersion}
	withLabels := prometheus.WrapRegistererWith(labels, reg)

	info := metric.Gauge(withLabels, "gateway_build_info", "Always 1. The labels contain the version.")
	info.Set(1)
}
