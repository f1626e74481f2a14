//go:build linux

package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
)

// http2Load is a load that h2load sends to nginx and to the gateway.
type http2Load struct {
	name                 string
	connections, streams int // streams of each connection
	isGRPC               bool
	most                 float64 // CPU time of the gateway that it should use at most, compared with nginx
}

func http2Loads() []http2Load {
	return []http2Load{
		{"HTTP/2, 64 connections with one stream each", 64, 1, false, 1.4},
		{"HTTP/2, 4 connections with 16 streams each", 4, 16, false, 1.0},
		{"gRPC, 4 connections with 16 streams each", 4, 16, true, 0.6},
	}
}

// compareHTTP2 returns a table of the gateway beside nginx. Both only forward.
func compareHTTP2(tb testing.TB, env *benchenv.Env) string {
	var b strings.Builder
	b.WriteString("\n| CPU per request, µs | nginx | gateway | gateway to nginx | target |\n|---|---|---|---|---|\n")
	grpc := env.StartEcho()
	message := env.File("message", "\x00\x00\x00\x00\x07\n\x05hello")
	for _, load := range http2Loads() {
		upstream, location := "http://"+env.Upstream, benchenv.NginxForwards
		args := []string{"-c", strconv.Itoa(load.connections), "-m", strconv.Itoa(load.streams), "-D", fmt.Sprint(duration().Milliseconds(), "ms")}
		if load.isGRPC {
			upstream, location = "h2c://"+grpc, "location / { grpc_pass grpc://"+grpc+"; }"
			args = append(args, "-d", message, "-H", "content-type: application/grpc", "-H", "te: trailers")
		}
		addr := env.Addr()
		nginx := env.StartProxy(addr, env.Nginx(addr+" http2", location)...)
		addr = env.Addr()
		gateway := env.StartProxy(addr, bareGateway(env, nil, upstream)(addr)...)
		var rivals, own, ratios []float64
		for range roundsOr(5) {
			rivals = append(rivals, measureHTTP2(tb, nginx, append(args, "http://"+nginx.Addr+"/route/0/x")))
			own = append(own, measureHTTP2(tb, gateway, append(args, "http://"+gateway.Addr+"/route/0/x")))
			ratios = append(ratios, own[len(own)-1]/rivals[len(rivals)-1])
		}
		nginx.Stop()
		gateway.Stop()
		itself := func(f float64) float64 { return f }
		fmt.Fprintf(&b, "| %s | %s | %s | %s | ≤ %.1f |\n", load.name, benchenv.SpreadOf(rivals, itself).Format("%.1f"),
			benchenv.SpreadOf(own, itself).Format("%.1f"), benchenv.SpreadOf(ratios, itself).Format("%.2f"), load.most)
	}
	return b.String()
}

var succeeded = regexp.MustCompile(`(\d+) succeeded, 0 failed, 0 errored`)

// measureHTTP2 returns the CPU time per request in microseconds.
func measureHTTP2(tb testing.TB, p *benchenv.Proxy, args []string) float64 {
	tb.Helper()
	before, _ := p.CPU()
	out, err := exec.Command("h2load", args...).CombinedOutput()
	after, _ := p.CPU()
	match := succeeded.FindSubmatch(out)
	if err != nil || match == nil {
		tb.Fatalf("h2load %v: %v\n%s", args, err, out)
	}
	requests, _ := strconv.Atoi(string(match[1]))
	return float64((after - before).Microseconds()) / float64(requests)
}
