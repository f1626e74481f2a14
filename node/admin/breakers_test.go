package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// startWithBreakers starts a port whose node accepts the override of any backend except "unknown" and "full". It also
// returns the overrides that the port has passed on to the node.
func startWithBreakers(t *testing.T) (*testPort, *[]Override) {
	t.Helper()
	var passedOn []Override
	shared := replicated.NewGroup(replicated.Options{Now: time.Now}).NewMap(replicated.MapOptions{Capacity: 1})

	apply := func(override Override) (string, replicated.Change, error) {
		passedOn = append(passedOn, override)
		switch override.Backend {
		case "unknown":
			return "", replicated.Change{}, fmt.Errorf("cannot override: %w", breaker.ErrUnknownBackend)
		case "full":
			return "", replicated.Change{}, errors.New("cannot override: too many")
		}
		change, err := shared.Set(override.Backend, []byte(override.State), time.Time{})
		return "auto", change, err
	}
	return startWith(t, Options{Access: withToken(adminToken), Override: apply}), &passedOn
}

// postOverride sends an override, and checks the status of the response and parts of its body.
func (p *testPort) postOverride(body string, wantStatus int, wantParts ...string) response {
	p.t.Helper()
	resp := p.send("POST /cluster/breakers", body, bearer(adminToken))
	if resp.Code != wantStatus {
		p.t.Errorf("%s: got %d %s, want %d", body, resp.Code, resp.Body, wantStatus)
	}
	for _, want := range wantParts {
		if !strings.Contains(resp.Body, want) {
			p.t.Errorf("%s: got %s, want %s in it", body, resp.Body, want)
		}
	}
	return resp
}

func TestOverrideOfABreakerIsPassedOnToTheNode(t *testing.T) {
	t.Parallel()
	port, passedOn := startWithBreakers(t)

	// The state auto ends an override, so it needs no for_s.
	port.postOverride(`{"backend": "a:80", "state": "open", "for_s": 60}`, 200, `"durable": true`, `"state": "open"`,
		`"for_s": 60`)
	port.postOverride(`{"backend": "a:80", "state": "auto"}`, 200, `"durable": true`, `"state": "auto"`)

	// The fake node rejects the backends "unknown" and "full". Each of its errors gets a status of its own.
	port.postOverride(`{"backend": "unknown", "state": "open", "for_s": 1}`, 404, "no backend")
	port.postOverride(`{"backend": "full", "state": "open", "for_s": 1}`, 409, "too many")

	want := []Override{
		{Backend: "a:80", State: "open", Hold: time.Minute},
		{Backend: "a:80", State: "auto"},
		{Backend: "unknown", State: "open", Hold: time.Second},
		{Backend: "full", State: "open", Hold: time.Second},
	}
	if !slices.Equal(*passedOn, want) {
		t.Errorf("the node got %v, want %v", *passedOn, want)
	}
}

func TestInvalidOverrideOfABreakerGetsOneError(t *testing.T) {
	t.Parallel()
	port, passedOn := startWithBreakers(t)
	f := func(body, want string) {
		t.Helper()
		resp := port.postOverride(body, http.StatusBadRequest, want)
		if count := strings.Count(resp.Body, `"field"`); count != 1 {
			t.Errorf("%s: got %d errors, want 1: %s", body, count, resp.Body)
		}
	}

	f(``, "must be one JSON object")
	f(`[]`, "must be one JSON object")
	f(`{} {}`, "must be one JSON object")
	f(`{}`, `open, closed, auto, got \"\"`) // the state is missing
	f(`{"backend": 7, "state": "open", "for_s": 1}`, `"field":"backend"`)
	f(`{"backend": "a:80", "state": "shut", "for_s": 1}`, `open, closed, auto, got \"shut\"`)
	f(`{"backend": "a:80", "state": "open"}`, "between 1 and 86400, got 0")
	// An override lasts at most a day.
	f(`{"backend": "a:80", "state": "open", "for_s": 86401}`, "between 1 and 86400, got 86401")
	f(`{"backend": "a:80", "state": "open", "for_s": 1.5}`, `"field":"for_s"`)
	f(`{"backend": "a:80", "state": "open", "for_s": 1, "for": 2}`, `unknown field \"for\"`)
	f(`{"backend": "`+strings.Repeat("a", maxBodyBytes)+`"}`, "at most 4096 bytes")

	if len(*passedOn) != 0 {
		t.Errorf("the node got the invalid overrides %v", *passedOn)
	}
}
