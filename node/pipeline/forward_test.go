package pipeline

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A slow client must not leave the upstream less time to respond. Its timeouts would then open the circuit breaker.
func TestUpstreamTimeoutBeginsWhenRequestIsForwarded(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()
	pipeline, _ := newTestPipeline(t, `routes: [{path: "/", upstream: "`+upstream.URL+`"}]`)

	// The request seems to have arrived an hour ago, which is far longer than the route's timeout.
	pipeline.options.Now = func() time.Time { return time.Now().Add(-time.Hour) }
	resp, err := testutil.Client.Get(serve(t, pipeline) + "/")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		t.Errorf("got status %d, want 200", resp.StatusCode)
	}
}
