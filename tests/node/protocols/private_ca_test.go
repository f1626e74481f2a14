package protocols

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestUnknownCertificateAuthoritySaysWhatToSet(t *testing.T) {
	t.Parallel()
	private := httptest.NewUnstartedServer(http.NotFoundHandler())
	private.Config.ErrorLog = log.New(io.Discard, "", 0)
	private.StartTLS()
	t.Cleanup(private.Close)

	f := func(name, setting, sections string, server ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if !strings.Contains(sections, "routes:") {
				sections += "\nroutes: [{path: /a, respond: {body: ok}}]"
			}
			n := harness.Start(t, nodetest.ConfigFile(sections, server...), "PRIVATE="+private.Listener.Addr().String())
			if len(server) == 0 { // otherwise the port has TLS
				n.Get("/a")
			}

			line := nodetest.WaitForLog(t, n, "unknown authority")
			if !strings.Contains(line, setting) {
				t.Errorf("got %s, want it to name %s", line, setting)
			}
		})
	}
	// The timeouts are long, so that a handshake on a busy machine fails because of its certificate.
	f("upstream", "upstream_tls.ca_file",
		`routes: [{path: /a, upstream: "https://${PRIVATE}", connections: {connect_timeout_ms: 60000}}]`)
	f("health check", "upstream_tls.ca_file", `routes: [{path: /b, upstream: "https://${PRIVATE}",
  connections: {connect_timeout_ms: 60000}, health_check: {path: /, interval_ms: 60000, timeout_ms: 60000}}]`)
	f("forward auth", "SSL_CERT_FILE", `routes: [{path: /a, respond: {body: ok}, forward_auth: {url: "https://${PRIVATE}", timeout_ms: 60000}}]`)
	f("JWKS", "SSL_CERT_FILE", `jwt: {jwks_url: "https://${PRIVATE}", issuer: a}`)
	f("Redis", "redis.tls.ca_file", `redis: {url: "rediss://${PRIVATE}", timeout_ms: 1000}`)
	f("traces", "OTEL_EXPORTER_OTLP_CERTIFICATE", `otel: {endpoint: "https://${PRIVATE}", sample_ratio: 1}`)
	f("ACME", "server.tls.acme.ca_file", "",
		`tls: {acme: {domains: [example.com], directory_url: "https://${PRIVATE}", storage_dir: "`+t.TempDir()+`"}}`)
}
