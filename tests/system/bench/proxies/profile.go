//go:build linux

package main

import (
	"cmp"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// writeProfile writes a CPU profile of the gateway with everything on under full load. Half of the requests have a
// browser's headers. The compiler uses it (cmd/gateway/default.pgo).
func writeProfile(tb testing.TB, env *benchenv.Env) {
	duration := cmp.Or(*seconds, 25) // the request for the profile times out after 30 s
	p := proxy{nameFull, env.StartGateway("", env.EverythingOn(1, 0)), true}
	written := make(chan error, 1)
	go func() {
		defer close(written)
		url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", p.Node.Admin, duration)
		resp := harness.Request(tb, "GET", url, "")
		written <- os.WriteFile(*profile, []byte(resp.Body), 0o644)
	}()
	requests := append(p.minimalRequests(tb), browserRequests(tb, 1)...)
	p.measure(tb, requests, time.Duration(duration+2)*time.Second, 0) // longer than the profile
	if err := <-written; err != nil {
		tb.Fatal(err)
	}
}
