package routes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Ten times the routes must not need much more than ten times the work. It is not parallel, because
// allocations are counted for the whole process.
func TestCompilingGrowsLinearly(t *testing.T) {
	compiler := newTestCompiler(t)
	allocations := func(routes int) float64 {
		var text strings.Builder
		text.WriteString("jwt: {secret: a-secret-of-32-bytes-or-even-more}\nroutes:\n")
		for i := range routes {
			fmt.Fprintf(&text, `  - {path: "/r%d/*", upstream: "http://127.0.0.1:1", `, i)
			text.WriteString(`rate_limit: [{key_by: "claim:tenant", rps: 1}, {key_by: ip, rps: 1}]}` + "\n")
		}

		cfg := parse(t, text.String())
		return testing.AllocsPerRun(1, func() {
			if _, err := compiler.Compile(cfg); err != nil {
				t.Fatal(err)
			}
		})
	}

	few := allocations(200)
	many := allocations(2000)
	if many > 11*few {
		t.Errorf("%.0f allocations for 200 routes, %.0f for 2,000", few, many)
	}
}

// The limits of a route keep their state when other routes are added or removed.
func TestRouteID(t *testing.T) {
	t.Parallel()
	f := func(want string, r config.Route) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if got := routeID(&r); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
	f("/a/*", config.Route{Path: []string{"/a/*"}})
	f("GET,POST /a/*", config.Route{Path: []string{"/a/*"}, Methods: []string{"POST", "GET"}})
	f("a.example,b.example/a/*", config.Route{Path: []string{"/a/*"}, Hosts: []string{"b.example", "A.example"}})
	f(`GET b.example/a/* hash:3e485406cbed6d12dc36bb6cdf4705a7`, config.Route{
		Path:    []string{"/a/*"},
		Methods: []string{"GET"},
		Hosts:   []string{"b.example"},
		Headers: map[string]string{"X-Canary": "1"},
	})
}

func newTestCompiler(t *testing.T) *Compiler {
	t.Helper()
	registry := prometheus.NewRegistry()
	jwtKeys := keys.New(keys.Options{Registerer: registry})
	backends := proxy.New(pool.Options{Registerer: registry})
	t.Cleanup(func() {
		backends.Close()
		jwtKeys.Close()
	})

	handlers := middleware.NewSet(
		middleware.Handlers{"tenant": func(c fiber.Ctx) error { return c.Next() }},
		middleware.WithSettings("key", func(c fiber.Ctx, _ map[string]secret.String) error { return c.Next() }),
	)
	options := Options{
		Now:      time.Now,
		Registry: registry,
		Requests: telemetry.NewRequests(registry),
		Backends: backends,
		Keys:     jwtKeys,
	}
	middlewares := middleware.NewRegistry(middleware.Options{Handlers: handlers, Registerer: registry})
	return NewCompiler(options, middlewares, new(budget.Budget))
}

func parse(tb testing.TB, text string) *config.Config {
	tb.Helper()
	cfg, err := config.Parse([]byte(text), func(string) (string, bool) { return "", false })
	if err != nil {
		tb.Fatal(err)
	}
	return cfg
}
