//go:build linux

package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// http2Scenarios returns the scenarios with HTTP/2 and gRPC without TLS. Each has 64 requests in flight.
func http2Scenarios(tb testing.TB, env *benchenv.Env) []scenario {
	start := func(upstream, location string) []proxy {
		return slices.Concat(
			startIfInstalled(env, nameNginx, func(addr string) []string { return env.Nginx(addr+" http2", location) }),
			startBareGateway(env, nil, upstream),
		)
	}
	load := func(name string, proxies []proxy, args ...string) scenario {
		return scenario{name, []string{cpuPerRequest}, proxies, 5, func(p proxy) []float64 {
			length := fmt.Sprint(duration().Milliseconds(), "ms")
			url := "http://" + p.Addr + "/route/0/x"
			return []float64{measureHTTP2(tb, p.Proxy, append(args, "-D", length, url))}
		}}
	}
	echo := env.StartEcho()
	message := env.File("message", "\x00\x00\x00\x00\x07\n\x05hello")
	plain := start("http://"+env.Upstream, benchenv.NginxForwards)
	grpc := start("h2c://"+echo, "location / { grpc_pass grpc://"+echo+"; }")
	return []scenario{
		load("HTTP/2, 1 stream per connection", plain, "-c", "64", "-m", "1"),
		load("HTTP/2, 16 streams per connection", plain, "-c", "4", "-m", "16"),
		load("gRPC", grpc, "-c", "4", "-m", "16", "-d", message,
			"-H", "content-type: application/grpc", "-H", "te: trailers"),
	}
}

// measureHTTP2 returns the CPU time per request in microseconds.
func measureHTTP2(tb testing.TB, p *benchenv.Proxy, args []string) float64 {
	tb.Helper()
	before := p.CPU()
	requests, _ := benchenv.RunH2Load(tb, args...)
	return float64((p.CPU() - before).Microseconds()) / float64(requests)
}
