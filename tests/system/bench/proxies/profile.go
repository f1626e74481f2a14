//go:build linux

package main

import (
	"cmp"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// writeProfile writes a CPU profile of the gateway with everything on under full load. Half of the requests have a
// browser's headers. The compiler uses it (cmd/gateway/default.pgo).
func writeProfile(tb testing.TB, env *benchenv.Env) {
	duration := time.Duration(cmp.Or(*seconds, 25)) * time.Second
	p := proxy{nameFull, env.StartGateway("", env.EverythingOn(1, 0)), true}
	requests := append(p.minimalRequests(tb), browserRequests(tb, 1)...)
	p.WriteProfile(*profile, duration, func() {
		p.measure(tb, requests, duration+2*time.Second, 0) // longer than the profile
	})
}
