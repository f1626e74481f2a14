package telemetry

import (
	"errors"
	"fmt"
	"io"
	"mime"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// MetricsFormat is a metrics exposition format. See [NegotiateMetrics].
type MetricsFormat struct {
	// ContentType is the Content-Type header of the format.
	ContentType string
	openMetrics bool
}

// NegotiateMetrics selects the format for an Accept header: OpenMetrics 1.0 with exemplars if the
// client accepts it, otherwise the Prometheus text format. It ignores q values except 0.
func NegotiateMetrics(accept string) MetricsFormat {
	for offer := range strings.SplitSeq(accept, ",") {
		kind, parameters, err := mime.ParseMediaType(offer)
		if err == nil && kind == "application/openmetrics-text" && parameters["version"] == "1.0.0" && parameters["q"] != "0" {
			return MetricsFormat{ContentType: kind + "; version=1.0.0; charset=utf-8", openMetrics: true}
		}
	}
	return MetricsFormat{ContentType: "text/plain; version=0.0.4; charset=utf-8"}
}

// Write writes all metrics. If some cannot be collected, it writes the others and returns an error.
func (f MetricsFormat) Write(w io.Writer, g prometheus.Gatherer) error {
	families, gatherErr := g.Gather()
	for _, family := range families {
		if err := f.writeFamily(w, family); err != nil {
			return errors.Join(gatherErr, fmt.Errorf("cannot write metric %s: %w", family.GetName(), err))
		}
	}
	if gatherErr != nil {
		// Without the end marker of OpenMetrics, the client detects the incomplete response.
		return fmt.Errorf("cannot collect all metrics: %w", gatherErr)
	}
	if f.openMetrics {
		if _, err := expfmt.FinalizeOpenMetrics(w); err != nil {
			return fmt.Errorf("cannot write end of metrics: %w", err)
		}
	}
	return nil
}

func (f MetricsFormat) writeFamily(w io.Writer, family *dto.MetricFamily) (err error) {
	if f.openMetrics {
		_, err = expfmt.MetricFamilyToOpenMetrics(w, family)
	} else {
		_, err = expfmt.MetricFamilyToText(w, family)
	}
	return err
}

// RegisterBuildInfo registers gateway_build_info with the version, commit and Go version as labels.
// It panics if the metric is already registered.
func RegisterBuildInfo(reg prometheus.Registerer, version, commit, goVersion string) {
	labels := prometheus.Labels{"version": version, "commit": commit, "goversion": goVersion}
	info := metric.Gauge(prometheus.WrapRegistererWith(labels, reg), "gateway_build_info", "Always 1. The labels contain the version.")
	info.Set(1)
}
