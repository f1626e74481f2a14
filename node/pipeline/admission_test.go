package pipeline

import (
	"errors"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

func TestBuiltinEndpointsLeaveRoomForRoutes(t *testing.T) {
	t.Parallel()
	p, _ := newTestPipeline(t, `{server: {max_in_flight: 12}, routes: [{path: /a, respond: {}}]}`)
	newRequest := func() *request {
		req := &request{pipeline: p, snapshot: p.Snapshot(), http: &fasthttp.RequestCtx{}}
		req.admission.begin(p.budgets, p.Snapshot().Config, req.limitAddr)
		req.response = response{http: req.http, target: &req.http.Response}
		req.Method = "GET"
		req.Path = "/docs"
		return req
	}

	var unread []*request
	for range 20 {
		req := newRequest()
		err := req.respondBuiltin()
		if err == nil {
			unread = append(unread, req)
		} else if !errors.Is(err, problem.Overloaded) {
			t.Fatal(err)
		}
	}
	if len(unread) != 4 {
		t.Errorf("%d responses are open, want 4", len(unread))
	}
	for range 8 {
		if err := newRequest().admission.admit(budget.NoUpstream); err != nil {
			t.Fatalf("a request for a route: %v", err)
		}
	}

	unread[0].http.ResetUserValues() // as the server does when the response is sent
	req := newRequest()
	if err := req.respondBuiltin(); err != nil {
		t.Errorf("after a response was sent: %v", err)
	}
}
