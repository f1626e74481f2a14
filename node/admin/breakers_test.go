package admin

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

func TestOverride(t *testing.T) {
	t.Parallel()
	var got []Override
	overrides := replicated.NewGroup(replicated.Options{Now: time.Now}).NewMap(replicated.MapOptions{Capacity: 1})
	s := startWith(t, Options{
		Access: withToken(adminToken),
		Override: func(o Override) (string, replicated.Change, error) {
			got = append(got, o)
			switch o.Backend {
			case "unknown":
				return "", replicated.Change{}, fmt.Errorf("cannot override: %w", breaker.ErrUnknownBackend)
			case "full":
				return "", replicated.Change{}, errors.New("cannot override: too many")
			}
			change, err := overrides.Set(o.Backend, []byte(o.State), time.Time{})
			return "auto", change, err
		},
	})
	post := func(body string, status int, want ...string) {
		t.Helper()
		resp := s.send("POST /cluster/breakers", body, bearer(adminToken))
		text := resp.Body
		if resp.Code != status {
			t.Errorf("%s: %d %s, want %d", body, resp.Code, text, status)
		}
		for _, w := range want {
			if !strings.Contains(text, w) {
				t.Errorf("%s: %s, want %s in it", body, text, w)
			}
		}
		if n := strings.Count(text, `"field"`); status == http.StatusBadRequest && n != len(want) {
			t.Errorf("%s: %d faults, want %d: %s", body, n, len(want), text)
		}
	}
	post(`{"backend": "a:80", "state": "open", "for_s": 60}`, 202, `"durable": false`, `"state": "open"`, `"for_s": 60`)
	post(`{"backend": "a:80", "state": "auto"}`, 202, `"durable": false`, `"state": "auto"`)
	if len(got) != 2 || got[0] != (Override{"a:80", "open", time.Minute}) || got[1] != (Override{"a:80", "auto", 0}) {
		t.Errorf("got %v", got)
	}
	post(``, 400, "must be one JSON object")
	post(`[]`, 400, "must be one JSON object")
	post(`{} {}`, 400, "must be one JSON object")
	post(`{}`, 400, `open, closed, auto, got \"\"`)
	post(`{"backend": 7, "state": "open", "for_s": 1}`, 400, `"field":"backend"`)
	post(`{"backend": "a:80", "state": "shut", "for_s": 1}`, 400, `open, closed, auto, got \"shut\"`)
	post(`{"backend": "a:80", "state": "open"}`, 400, "between 1 and 86400, got 0")
	post(`{"backend": "a:80", "state": "open", "for_s": 86401}`, 400, "between 1 and 86400, got 86401")
	post(`{"backend": "a:80", "state": "open", "for_s": 1.5}`, 400, `"field":"for_s"`)
	post(`{"backend": "a:80", "state": "open", "for_s": 1, "for": 2}`, 400, `unknown field \"for\"`)
	post(`{"backend": "unknown", "state": "open", "for_s": 1}`, 404, "no backend")
	post(`{"backend": "full", "state": "open", "for_s": 1}`, 409, "too many")
	post(`{"backend": "`+strings.Repeat("a", maxBodyBytes)+`"}`, 400, "at most 4096 bytes")
	if len(got) != 4 {
		t.Errorf("%d overrides passed on, want 4", len(got))
	}
}
