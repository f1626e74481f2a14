package pipeline

import (
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/callers"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// A client that has left (status 499) shows a slow upstream only if it has waited for that upstream for 1.5 s.
func TestClientHasGivenUpOnlyAfterWaitingForTheUpstream(t *testing.T) {
	t.Parallel()
	const long = 5 * time.Second
	withTimeout := func(ms int) *routes.Route {
		route := &routes.Route{Config: &config.Route{}}
		route.Config.TimeoutMS = ms
		return route
	}
	usual := withTimeout(120_000) // any timeout that is not unlimited

	tests := []struct {
		name            string
		route           *routes.Route
		status          int
		took            time.Duration
		inQueue, inBody time.Duration // parts of took

		wantGivenUp bool
	}{
		{name: "the upstream hangs", route: usual, status: 499, took: long, wantGivenUp: true},
		{
			name:        "it hangs after a short queue",
			route:       usual,
			status:      499,
			took:        long,
			inQueue:     time.Second,
			wantGivenUp: true,
		},
		{name: "a slow answer", route: usual, status: 404, took: long},                 // the client has stayed for it
		{name: "type-ahead", route: usual, status: 499, took: 1250 * time.Millisecond}, // less than 1.5 s
		// Without a timeout, clients are expected to leave. In the next two cases, they have caused the wait.
		{name: "a long poll", route: withTimeout(check.Unlimited("timeout_ms")), status: 499, took: long},
		{name: "a caller above its limit", route: usual, status: 499, took: long, inQueue: long},
		{name: "a slow upload", route: usual, status: 499, took: long, inBody: long},
		{name: "no route", status: 499, took: long},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			req := &request{route: test.route}
			req.outcome.waited = test.inQueue

			if got := req.hasGivenUp(test.status, test.took, test.inBody); got != test.wantGivenUp {
				t.Errorf("got %t, want %t", got, test.wantGivenUp)
			}
		})
	}
}

// A response that comes after its client has left counts as 499. If a 5xx did too, impatient clients would hide a
// failing upstream.
func TestLateErrorKeepsItsStatus(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]int{200: 499, 404: 499, 500: 500, 503: 503} {
		req := &request{caller: callers.New()}
		req.response.Begin(&fasthttp.RequestCtx{}, nil, &routes.Settings{CORS: &routes.CORS{}}, "id", "")
		req.response.Target().SetStatusCode(status)
		req.outcome.hasClientLeft = true

		if got := req.statusForClient(); got != want {
			t.Errorf("a late %d counts as %d, want %d", status, got, want)
		}
	}
}
