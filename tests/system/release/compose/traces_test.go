package compose

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testTraces finds requests by their IDs in a real Jaeger, which runs with the settings of docker-compose.yml.
func testTraces(t *testing.T) {
	stack := newStack(t, "gatewaytraces", 1)
	stack.startWithJaeger()

	// The upstream fails the first request twice before it succeeds. The second request has no token.
	harness.Request(t, "GET", stack.URL+"/api/users/1?fail=2", "",
		"Authorization", "Bearer "+harness.Token(t, "ann"), "X-Request-ID", "retried")
	harness.Request(t, "GET", stack.URL+"/api/users/1", "", "X-Request-ID", "refused")

	stack.waitForSpans(t, `{"gateway.request_id": "retried"}`,
		"api-gateway GET", "api-gateway GET", "api-gateway GET", // a client span for each attempt
		"api-gateway GET /api/users/*", // the server span
		"users-service GET", "users-service GET", "users-service GET")
	// A refused request has only the server span.
	stack.waitForSpans(t, `{"gateway.request_id": "refused", "gateway.error_code": "token-missing"}`,
		"api-gateway GET /api/users/*")
}

// startWithJaeger starts one gateway with nginx, the upstreams, Prometheus and Jaeger. JAEGER_IMAGE replaces the image
// of Jaeger where there is no registry; see .ci/jaeger.
func (s *stack) startWithJaeger() {
	s.t.Helper()
	shipped := image("jaegertracing/jaeger")
	jaeger := cmp.Or(os.Getenv("JAEGER_IMAGE"), shipped)
	if reason := harness.MissingForContainers(jaeger); reason != "" {
		harness.NotRun(s.t, "traces in Jaeger", reason+"; set JAEGER_IMAGE=$(.ci/jaeger)")
	}

	s.replace("docker-compose.yml",
		shipped, jaeger,
		":${JAEGER_PORT:-16686}:", "::")
	s.compose("up", "--build", "-d", "jaeger", "prometheus", "users-service", "public-service", "nginx")
	s.waitForNginx()

	services := s.published("jaeger", "16686") + "/api/services"
	testutil.Eventually(s.t, "Jaeger has started", func() bool { return getJSON(s.t, services, new(any)) })
}

// waitForSpans waits until the traces with these tags have exactly the wanted spans, as [findSpans] returns them.
func (s *stack) waitForSpans(t *testing.T, tags string, want ...string) {
	t.Helper()
	api := s.published("jaeger", "16686") + "/api"

	var got []string
	defer func() { t.Logf("%s: %q", tags, got) }()
	testutil.Eventually(t, fmt.Sprintf("Jaeger finds the spans %q", want), func() bool {
		got = findSpans(t, api, tags)
		return slices.Equal(got, want)
	})
}

// findSpans searches the gateway's traces by their tags. It returns the sorted services and names of the spans.
func findSpans(t *testing.T, api, tags string) (spans []string) {
	t.Helper()
	var found struct {
		Data []struct {
			Spans     []struct{ OperationName, ProcessID string }
			Processes map[string]struct{ ServiceName string }
		}
	}
	getJSON(t, api+"/traces?service=api-gateway&tags="+url.QueryEscape(tags), &found)

	for _, trace := range found.Data {
		for _, span := range trace.Spans {
			// These steps have spans if they are slow, as they can be on a busy machine.
			if span.OperationName != "auth" && span.OperationName != "limiter" {
				spans = append(spans, trace.Processes[span.ProcessID].ServiceName+" "+span.OperationName)
			}
		}
	}
	slices.Sort(spans)
	return spans
}

// getJSON decodes a response into v, and reports whether it has succeeded.
func getJSON(t testing.TB, url string, v any) bool {
	t.Helper()
	resp, err := (*harness.Client)(testutil.Client).Send(t.Context(), http.MethodGet, url, "")
	return err == nil && resp.Status == http.StatusOK && json.Unmarshal([]byte(resp.Body), v) == nil
}
