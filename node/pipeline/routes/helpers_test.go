package routes

import (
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
)

// newTestCompiler returns a compiler that knows the middleware "tenant", and "key", which has settings.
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

// parse returns a valid configuration.
func parse(tb testing.TB, text string) *config.Config {
	tb.Helper()
	cfg, err := config.Parse([]byte(text), func(string) (string, bool) { return "", false })
	if err != nil {
		tb.Fatal(err)
	}
	return cfg
}
