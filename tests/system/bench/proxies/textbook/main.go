// Command textbook is the simplest gateway that Fiber, golang-jwt, redis_rate and zerolog give. It is the baseline of
// `make bench-users`. For each request, it verifies an RS256 token, checks the user's rate limit in Redis, forwards the
// request, and logs it.
package main

import (
	"crypto/rsa"
	"flag"
	"log"
	"os"
	"strings"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/gofiber/fiber/v3"
	"github.com/golang-jwt/jwt/v5"
	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"
)

var (
	addr         = flag.String("addr", "", "`address` to listen on")
	upstreamAddr = flag.String("upstream", "", "`address` of the upstream")
	redisAddr    = flag.String("redis", "", "`address` of Redis")
	keyFile      = flag.String("key", "", "PEM `file` with the public key of the issuer")
	rps          = flag.Int("rps", 0, "`requests` per second of each user")
	burst        = flag.Int("burst", 0, "`requests` that a user can send at once")
)

type gateway struct {
	key      *rsa.PublicKey
	limiter  *redis_rate.Limiter
	limit    redis_rate.Limit
	upstream *fasthttp.HostClient
	log      zerolog.Logger
}

func main() {
	flag.Parse()

	pem, err := os.ReadFile(*keyFile)
	if err != nil {
		log.Fatal(err)
	}
	key, err := jwt.ParseRSAPublicKeyFromPEM(pem)
	if err != nil {
		log.Fatal(err)
	}

	g := &gateway{
		key:      key,
		limiter:  redis_rate.NewLimiter(redis.NewClient(&redis.Options{Addr: *redisAddr, PoolSize: 64})),
		limit:    redis_rate.Limit{Rate: *rps, Burst: *burst, Period: time.Second},
		upstream: &fasthttp.HostClient{Addr: *upstreamAddr},
		log:      zerolog.New(os.Stdout),
	}

	app := fiber.New()
	app.Use(g.serve)
	log.Fatal(app.Listen(*addr))
}

func (g *gateway) serve(c fiber.Ctx) error {
	var claims jwt.RegisteredClaims
	token := strings.TrimPrefix(c.Get("Authorization"), "Bearer ")
	_, err := jwt.ParseWithClaims(token, &claims, func(*jwt.Token) (any, error) { return g.key, nil })
	if err != nil {
		return fiber.ErrUnauthorized
	}

	result, err := g.limiter.Allow(c.Context(), claims.Subject, g.limit)
	if err != nil || result.Allowed == 0 {
		return fiber.ErrTooManyRequests
	}

	err = g.upstream.Do(c.Request(), c.Response())

	g.log.Info().
		Timestamp().
		Str("user", claims.Subject).
		Str("path", c.Path()).
		Int("status", c.Response().StatusCode()).
		Send()
	return err
}
