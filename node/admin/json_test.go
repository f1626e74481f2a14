package admin

import (
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// A viewer once made a node use 780 MB by requesting 120 lists of 10,000 keys without reading them.
func TestSlowReaderKeepsFewResponsesInMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		access := team()
		var rendered atomic.Int32
		s := startWith(t, Options{
			Access:  func() *config.AdminAccess { return access },
			Cluster: func() status.View { rendered.Add(1); return largeView() },
		})
		request := func(token string) net.Conn { return s.begin(someClient, "GET /cluster", "", bearer(token)) }
		expect := func(when string, want int32) {
			synctest.Wait()
			if rendered.Load() != want {
				t.Errorf("%s: got %d responses, want %d", when, rendered.Load(), want)
			}
		}

		for range 8 {
			request("viewer")
		}
		expect("for one user", 4)

		impatient := request("viewer")
		synctest.Wait()
		_ = impatient.Close() // gets no response

		request("admin")
		expect("with another user", 5)

		time.Sleep(time.Minute)
		expect("after the timeout", 9)

		time.Sleep(time.Minute)
		expect("at the end", 9)
	})
}

// largeView does not fit into the write buffer of a connection.
func largeView() status.View { return status.View{Self: strings.Repeat("x", 64<<10)} }

// A client can make its requests wait for many minutes, by not reading the responses before them.
func TestRemovedUserGetsNoResponseThatHasWaited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var access atomic.Pointer[config.AdminAccess]
		access.Store(team())
		s := startWith(t, Options{Access: access.Load, Cluster: largeView})
		for range maxResponses {
			s.begin(someClient, "GET /cluster", "", bearer("operator"))
		}
		synctest.Wait()

		time.AfterFunc(time.Second, func() { access.Store(&config.AdminAccess{Tokens: team().Tokens[:1]}) })
		if got := s.send("GET /config", "", bearer("operator")); got.Code != http.StatusUnauthorized {
			t.Errorf("got %d %s, want 401", got.Code, got.Body)
		}
	})
}

func TestEveryErrorHasTheSameForm(t *testing.T) {
	t.Parallel()
	access := team()
	s := startWith(t, Options{
		Access: func() *config.AdminAccess { return access },
		Builtin: map[string]fiber.Handler{
			"/metrics": func(fiber.Ctx) error { return fiber.ErrBadGateway },
		},
	})
	f := func(s *testPort, request, body string, status int, headers ...string) {
		t.Helper()
		got := s.send(request, body, headers...)
		var problem struct {
			Status int
			Errors []check.FieldError
		}
		err := json.Unmarshal([]byte(got.Body), &problem)
		if err != nil || got.Code != status || got.Header.Get("Content-Type") != "application/problem+json" ||
			problem.Status != status || len(problem.Errors) == 0 || problem.Errors[0].Text == "" {
			t.Errorf("%s: got %d %v %s, want %d and a list of errors", request, got.Code, got.Header, got.Body, status)
		}
	}
	const asViewer, asAdmin = "Authorization: Bearer viewer", "Authorization: Bearer admin"
	for pattern, role := range neededRoles(t) {
		if role == public {
			continue
		}

		request := exampleOf(pattern)
		method, path, _ := strings.Cut(request, " ")
		f(s, request, "", http.StatusUnauthorized)
		f(s, "PUT "+path, "", http.StatusMethodNotAllowed, asAdmin)
		if role != config.RoleViewer {
			f(s, request, "", http.StatusForbidden, asViewer)
		}
		if method != http.MethodGet && path != "/logout" && pattern != "DELETE /keys/:name" {
			f(s, request, "{", http.StatusBadRequest, asAdmin)
		}
	}
	for _, path := range []string{"/nothing", "/page/nothing.js", "/routes/x", "/debug/pprof/nothing"} {
		f(s, "GET "+path, "", http.StatusNotFound, asAdmin)
	}
	f(s, "GET /debug/pprof/trace?seconds=61", "", http.StatusBadRequest, asAdmin)
	f(s, "GET /metrics", "", http.StatusBadGateway, asAdmin)
	f(s, "POST /login", "", http.StatusForbidden)
	f(start(t, ""), "POST /keys", "{}", http.StatusForbidden)
}
