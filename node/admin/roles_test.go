package admin

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// public is the role of an endpoint that needs no login.
const public config.Role = "public"

var roleOrder = []config.Role{config.RoleViewer, config.RoleOperator, config.RoleAdmin}

// neededRoles returns the role that openapi.json publishes for each endpoint, and the roles of the other routes.
func neededRoles(t *testing.T) map[string]config.Role {
	t.Helper()
	roles := map[string]config.Role{
		"GET /page/:file": public,
		"GET /login":      public,
		"POST /login":     public,
		"GET /health":     public,
		"GET /ready":      public,

		"POST /logout":       config.RoleViewer,
		"GET /":              config.RoleViewer,
		"GET /metrics":       config.RoleViewer, // stands for the other built-in endpoints
		"GET /debug/pprof/*": config.RoleOperator,
	}

	var doc object
	if err := json.Unmarshal(document, &doc); err != nil {
		t.Fatal(err)
	}
	for pattern, operation := range operationsOf(doc) {
		roles[pattern] = config.Role(operation["x-role"].(string))
	}
	return roles
}

// startAllRoutes starts a port for the [team], with three built-in endpoints.
func startAllRoutes(t *testing.T) *testPort {
	t.Helper()

	up := func(c fiber.Ctx) error { return c.SendString("up 1") }

	return startWith(t, Options{
		Access:  withTeam(),
		Builtin: map[string]fiber.Handler{"/health": up, "/ready": up, "/metrics": up},
	})
}

// exampleOf fills in the parameters of a route.
func exampleOf(pattern string) string {
	return strings.NewReplacer(":file", "page.css", ":index", "0", ":name", "a", "*", "cmdline").Replace(pattern)
}

// statusOf returns the status for a request with an invalid body, so that nothing changes. Only the login accepts it.
func (p *testPort) statusOf(request string, headers ...string) int {
	conn := p.begin(ssoProxy, request, "token=viewer", append(headers, ownOrigin, formType)...)
	defer conn.Close()

	return p.receiveHeader(conn, request).StatusCode
}

// Each registered endpoint admits exactly the role that the OpenAPI document publishes, and the higher ones.
func TestEveryRouteWithEveryRole(t *testing.T) {
	t.Parallel()

	port := startAllRoutes(t)
	roles := neededRoles(t)

	const admitted = 0 // in place of the status of a refusal; the handler may still reject the request
	unregistered := maps.Clone(roles)
	for _, route := range port.server.app.GetRoutes(true) {
		pattern := strings.Replace(route.Method, "HEAD", "GET", 1) + " " + route.Path // HEAD needs the role of GET
		delete(unregistered, pattern)

		needed, isListed := roles[pattern]
		if !isListed {
			t.Errorf("add %s to openapi.yaml, and run make schema", pattern)
			continue
		}

		request := route.Method + " " + exampleOf(route.Path)
		expect := func(who string, wantRefusal int, headers ...string) {
			got := port.statusOf(request, headers...)
			// Such a status would count as admitted below, although no handler has worked.
			if got == http.StatusMethodNotAllowed || got >= 500 {
				t.Errorf("%s by %s: got status %d", request, who, got)
			}

			gotRefusal := admitted
			if got == http.StatusUnauthorized || got == http.StatusForbidden {
				gotRefusal = got
			}
			if gotRefusal != wantRefusal {
				t.Errorf("%s by %s: got status %d, but it needs the role %s", request, who, got, needed)
			}
		}

		if needed == public {
			expect("a stranger", admitted)
			continue
		}

		expect("a stranger", http.StatusUnauthorized)
		// statusOf sends from the trusted ssoProxy, so the header names a user. Eve is not in the team.
		expect("a user without a role", http.StatusForbidden, "X-Email: eve@example.com")
		for rank, role := range roleOrder {
			refusal := admitted
			if rank < slices.Index(roleOrder, needed) {
				refusal = http.StatusForbidden
			}
			expect("the token of "+string(role), refusal, bearer(string(role)))
			expect("the session of "+string(role), refusal, port.logIn(string(role)))
		}
	}

	for pattern := range unregistered {
		t.Errorf("%s is not registered", pattern)
	}
}

// Whatever the router makes of these paths, neither a stranger nor a viewer may get the configuration or a profile.
func TestOtherSpellingsDoNotAvoidARole(t *testing.T) {
	t.Parallel()

	port := startAllRoutes(t)

	for _, path := range []string{"/config", "/debug/pprof/cmdline"} {
		for _, target := range []string{
			strings.ToUpper(path), path + "/", "/" + path, path + ";a", path + "#a", path + "%00", "/%2F" + path[1:],
			"/." + path, "/login/.." + path, "/page/.." + path, "/page/%2e%2e" + path, "/page/..%2F" + path[1:],
			path + "/../login", path + "?/login", "http://127.0.0.1" + path, "*",
		} {
			// X-Nobody is a filler for the stranger, who has no credentials. The method override is one more trick that
			// must not help.
			for _, header := range []string{"X-Nobody: 1", bearer("viewer")} {
				got := port.send("GET "+target, "", header, "X-HTTP-Method-Override: POST")
				if got.Code < 400 || got.Code >= 500 {
					t.Errorf("%s with %s: got %d %.80s, want a 4xx", target, header, got.Code, got.Body)
				}
			}
		}
	}
}
