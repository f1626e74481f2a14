package proxy

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// checkServedBy sends four requests, and checks which backends get any of them. The requests may fail there.
func checkServedBy(t *testing.T, route *Forwarder, want ...string) {
	t.Helper()
	var got []string
	for range 4 {
		result, err := tryGet(t, route, "/")
		if err != nil && !errors.Is(err, ErrUpstream) {
			t.Error(err)
		}
		got = append(got, result.Upstream)
	}

	if used := slices.Compact(slices.Sorted(slices.Values(got))); !slices.Equal(used, want) {
		t.Errorf("the requests went to %q, want %q", got, want)
	}
}

// There is one check a second. Two failed checks in a row remove a backend, and two good ones restore it.
func TestHealthChecksRemoveAndRestoreBackends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork(backendA, backendB)
		proxy, route := newHealthCheckedRoute(network, nil)
		defer closeAndWait(proxy)
		synctest.Sleep(2 * time.Second)
		checkServedBy(t, route, backendA, backendB)

		network.setStatus(backendA, 503)
		synctest.Sleep(time.Second)
		checkServedBy(t, route, backendA, backendB)
		synctest.Sleep(time.Second)
		checkServedBy(t, route, backendB)

		// One good check is not enough, and a 404 is a failure too.
		network.setStatus(backendA, 200)
		synctest.Sleep(time.Second)
		checkServedBy(t, route, backendB)
		network.setStatus(backendA, 404)
		synctest.Sleep(time.Second)
		checkServedBy(t, route, backendB)

		// A redirect is a good check.
		network.setStatus(backendA, 302)
		synctest.Sleep(2 * time.Second)
		checkServedBy(t, route, backendA, backendB)

		// A timeout is a failure, a 204 is a good check, and a refused connection is a failure.
		network.setStatus(backendA, neverResponds)
		synctest.Sleep(3 * time.Second) // two checks, and their timeouts
		checkServedBy(t, route, backendB)

		network.setStatus(backendA, 204)
		synctest.Sleep(3 * time.Second)
		checkServedBy(t, route, backendA, backendB)

		network.setStatus(backendA, refusesConnections)
		synctest.Sleep(2 * time.Second)
		checkServedBy(t, route, backendB)
	})
}

func TestEachAddressGetsOneHealthCheckPerInterval(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork(backendA, backendB)
		proxy, _ := newHealthCheckedRoute(network, nil)
		defer closeAndWait(proxy)

		synctest.Sleep(10 * time.Second)

		const want = "GET /health?full HTTP/1.1\nUser-Agent: gateway-health-check\nHost: users\nConnection: close\n\n"
		for _, addr := range []string{backendA, backendB} {
			checks := network.received(addr)
			if len(checks) != 11 { // one at once, and then one a second
				t.Fatalf("%s received %d health checks in ten seconds, want 11", addr, len(checks))
			}
			if checks[0] != want {
				t.Errorf("%s received %q, want %q", addr, checks[0], want)
			}
		}
	})
}

// An upstream may reject a check that lacks the Host or the API key of the route's requests. Each step adds a setting
// that takes precedence over the earlier ones.
func TestHealthCheckLooksLikeARequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork(backendA)
		proxy := newProxy(pool.Options{Dial: network.dial})
		defer closeAndWait(proxy)
		config := configForAll([]string{"http://" + backendA})
		config.HealthCheck = &pool.HealthCheckConfig{Path: "/", IntervalMS: 1000, TimeoutMS: 300}
		routeHosts := []string{"*.example.com", "shop.example.com"}

		// reloadAndCheckHeaders activates config, and checks the header lines of a later health check, in any order.
		reloadAndCheckHeaders := func(want ...string) {
			t.Helper()
			activate(proxy, proxy.Forwarder("", config, routeHosts...))
			synctest.Sleep(2 * time.Second)

			checks := network.received(backendA)
			got := strings.Split(strings.TrimSpace(checks[len(checks)-1]), "\n")[1:]
			want = append(want, "Connection: close", "User-Agent: gateway-health-check")
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		reloadAndCheckHeaders("Host: " + backendA)

		config.PreserveHost = true // uses the route's host that is no wildcard
		reloadAndCheckHeaders("Host: shop.example.com")

		config.UpstreamHost = "bucket"
		reloadAndCheckHeaders("Host: bucket")

		config.HealthCheck.Host = "own"
		reloadAndCheckHeaders("Host: own")

		// The route's header rules apply. A check has no user, so X-User is left out.
		config.RequestHeaders.Set = map[string]secret.String{"X-Key": "route", "X-List": "a", "X-User": "is {user}"}
		reloadAndCheckHeaders("Host: own", "X-Key: route", "X-List: a")

		// The rules of the entry in upstreams apply after those of the route.
		config.Upstreams[0].RequestHeaders.Set = map[string]secret.String{"X-Key": "entry"}
		config.Upstreams[0].RequestHeaders.Add = map[string]secret.String{"X-List": "b"}
		reloadAndCheckHeaders("Host: own", "X-Key: entry", "X-List: a, b")

		// The check's own headers are sent as they are written, even with braces.
		config.HealthCheck.Headers = map[string]secret.String{"x-key": "old"}
		reloadAndCheckHeaders("Host: own", "X-Key: old", "X-List: a, b")
		config.HealthCheck.Headers = map[string]secret.String{"x-key": "new{ip}"}
		reloadAndCheckHeaders("Host: own", "X-Key: new{ip}", "X-List: a, b")
	})
}

// If all checks fail, the check itself may be wrong. Envoy calls this panic mode.
func TestUnhealthyBackendsAreUsedIfAllAre(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork(backendA, backendB)
		registry := prometheus.NewRegistry()
		proxy, route := newHealthCheckedRoute(network, registry)
		defer closeAndWait(proxy)

		network.setStatus(backendA, 503)
		network.setStatus(backendB, 503)
		synctest.Sleep(3 * time.Second) // enough for the two failed checks that make a backend unhealthy
		checkServedBy(t, route, backendA, backendB)
		if got := sumMetric(registry, "gateway_upstream_panic_picks_total"); got != 4 {
			t.Errorf("got %v panic picks, want one for each of the 4 requests", got)
		}

		// Once one is healthy again, the other one is avoided.
		network.setStatus(backendB, 200)
		synctest.Sleep(3 * time.Second)
		checkServedBy(t, route, backendB)
	})
}

func TestReloadChangesHealthChecks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork(backendA, backendB)
		registry := prometheus.NewRegistry()
		proxy, route := newHealthCheckedRoute(network, registry)
		defer closeAndWait(proxy)
		network.setStatus(backendA, 503)
		synctest.Sleep(3 * time.Second)
		if got := sumMetric(registry, "gateway_upstream_healthy"); got != 1 {
			t.Errorf("the gauge shows %v healthy backends, want 1 of 2", got)
		}

		// After a reload without changes, backendA is still unhealthy.
		activate(proxy, addRoute(proxy, route.config))
		checkServedBy(t, route, backendB)

		// Another interval does not make it healthy either.
		slower := route.config
		slower.HealthCheck = new(*route.config.HealthCheck)
		slower.HealthCheck.IntervalMS *= 2
		activate(proxy, addRoute(proxy, slower))
		checkServedBy(t, route, backendB)

		// If the health check is removed, its results do not count and no more checks are sent.
		synctest.Wait()
		before := len(network.received(backendA))
		withoutChecks := route.config
		withoutChecks.HealthCheck = nil
		unchecked := addRoute(proxy, withoutChecks)
		activate(proxy, unchecked)
		checkServedBy(t, unchecked, backendA, backendB)
		synctest.Sleep(10 * time.Second)
		if got := len(network.received(backendA)) - before; got != 2 {
			t.Errorf("backendA got %d more requests, want only its 2 of the 4 from checkServedBy", got)
		}
		if got := sumMetric(registry, "gateway_upstream_healthy"); got != 0 {
			t.Errorf("without checks, the gauge shows %v healthy backends, want 0", got)
		}

		// The checks begin again, and end when no route uses the upstream.
		activate(proxy, route)
		synctest.Sleep(time.Second)
		proxy.Retain(nil)
		before = len(network.received(backendA))
		synctest.Sleep(10 * time.Second)
		if got := len(network.received(backendA)) - before; got != 0 {
			t.Errorf("got %d health checks after the upstream was removed, want none", got)
		}
	})
}
