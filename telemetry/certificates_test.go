package telemetry

import (
	"crypto/tls"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestCollectorCertificatesMayHaveAByteOrderMark(t *testing.T) {
	collector := &fakeCollector{}
	collector.Server = httptest.NewUnstartedServer(http.HandlerFunc(collector.receive))
	collector.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	collector.StartTLS()
	defer collector.Close()

	withMark := func(text []byte) string { return testkeys.File(t, append([]byte("\ufeff"), text...)) }
	root := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: collector.Certificate().Raw})
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "gateway")

	log := traceWithVariables(t, TraceConfig{Endpoint: collector.URL, SampleRatio: new(1.0)}, headers{},
		"OTEL_EXPORTER_OTLP_CERTIFICATE="+withMark(root),
		"OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE="+withMark(testutil.Must(os.ReadFile(certFile))),
		"OTEL_EXPORTER_OTLP_CLIENT_KEY="+keyFile)

	if len(collector.requests) != 1 || log != "" {
		t.Errorf("got %d batches and the log %q, want one batch and no warning", len(collector.requests), log)
	}
}

func TestCollectorCertificateThatIsCutOffIsAnError(t *testing.T) {
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "gateway")
	whole := testutil.Must(os.ReadFile(certFile))
	cutFile := testkeys.File(t, append(whole, whole[:100]...))

	for _, variable := range []string{
		"OTEL_EXPORTER_OTLP_CERTIFICATE",
		"OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE",
		"OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE",
		"OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE",
	} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv("OTEL_EXPORTER_OTLP_CLIENT_KEY", keyFile)
			t.Setenv("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", keyFile)
			t.Setenv(variable, cutFile)
			traces := NewTraces(Service{}, zerolog.Nop(), prometheus.NewRegistry())

			_, err := traces.Compile(TraceConfig{Endpoint: "https://127.0.0.1:4318"}) // opens no connection

			if err == nil || !strings.HasPrefix(err.Error(), variable) || !strings.Contains(err.Error(), "incomplete") {
				t.Errorf("got %v, want an error that names the variable and the incomplete block", err)
			}
		})
	}
}
