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

// servedBy sends four requests and returns which backends received them.
func servedBy(t *testing.T, u *Forwarder) string {
	t.Helper()
	seen := map[string]bool{}
	for range 4 {
		res, err := u.Forward(t.Context(), newExchange(t, get("/")))
		if err != nil && !errors.Is(err, ErrUpstream) {
			t.Error(err)
		}
		seen[res.Upstream] = true
	}
	var out []string
	for _, a := range []string{backendA, backendB} {
		if seen[a] {
			out = append(out, a)
		}
	}
	return strings.Join(out, " ")
}

func TestHealthChecksRemoveAndRestoreBackends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(backendA, backendB)
		b, u := checkedBackends(w, nil)
		defer end(b)

		type step struct {
			name   string
			status int // the status of backendA, see fakeNetwork
			after  time.Duration
			want   string
		}
		check := func(tc step) {
			t.Helper()
			w.set(backendA, tc.status)
			time.Sleep(tc.after)
			synctest.Wait()
			if got := servedBy(t, u); got != tc.want {
				t.Errorf("%s: served by %s, want %s", tc.name, got, tc.want)
			}
		}

		const both = backendA + " " + backendB
		// The first check runs after 0.5 s, the others follow every second.
		check(step{name: "at first", status: 200, after: 2 * time.Second, want: both})
		check(step{name: "one failed check", status: 503, after: time.Second, want: both})
		check(step{name: "two failed checks", status: 503, after: time.Second, want: backendB})
		check(step{name: "one good check", status: 200, after: time.Second, want: backendB})
		check(step{name: "a relapse", status: 404, after: time.Second, want: backendB})
		check(step{name: "two good checks", status: 302, after: 2 * time.Second, want: both})
		check(step{name: "silence", status: -1, after: 3 * time.Second, want: backendB})
		check(step{name: "back again", status: 204, after: 3 * time.Second, want: both})
		check(step{name: "refused connections", status: 0, after: 2 * time.Second, want: backendB})
	})
}

func TestHealthCheckRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(backendA, backendB)
		b, _ := checkedBackends(w, nil)
		defer end(b)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, addr := range []string{backendA, backendB} {
			heads := w.heads(addr)
			if len(heads) != 11 { // the first one at once
				t.Errorf("%s received %d health checks in ten seconds", addr, len(heads))
			}
			want := "GET /health?full HTTP/1.1\nUser-Agent: gateway-health-check\nHost: users\nConnection: close\n\n"
			if heads[0] != want {
				t.Errorf("got %q", heads[0])
			}
		}
	})
}

func TestHealthCheckLooksLikeARequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(backendA)
		b := newProxy(pool.Options{Dial: w.dial})
		defer end(b)
		c := configFor("", several(WeightedURL{URL: "http://" + backendA}))
		c.HealthCheck = &pool.HealthCheckConfig{Path: "/", IntervalMS: 1000, TimeoutMS: 300}
		reload := func(want ...string) {
			t.Helper()
			b.Retain([]*Forwarder{b.Forwarder("", c, "*.example.com", "shop.example.com")})
			time.Sleep(2 * time.Second)
			synctest.Wait()
			heads := w.heads(backendA)
			got := strings.Split(strings.TrimSpace(heads[len(heads)-1]), "\n")[1:]
			want = append(want, "Connection: close", "User-Agent: gateway-health-check")
			slices.Sort(got)
			if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		reload("Host: " + backendA)
		c.PreserveHost = true
		reload("Host: shop.example.com")
		c.UpstreamHost = "bucket"
		reload("Host: bucket")
		c.HealthCheck.Host = "own"
		reload("Host: own")
		c.RequestHeaders.Set = map[string]secret.String{"X-Key": "route", "X-List": "a", "X-User": "is {user}"}
		reload("Host: own", "X-Key: route", "X-List: a")
		c.Upstreams[0].RequestHeaders.Set = map[string]secret.String{"X-Key": "entry"}
		c.Upstreams[0].RequestHeaders.Add = map[string]secret.String{"X-List": "b"}
		reload("Host: own", "X-Key: entry", "X-List: a, b")
		for _, key := range []secret.String{"old", "new{ip}"} {
			c.HealthCheck.Headers = map[string]secret.String{"x-key": key}
			reload("Host: own", "X-Key: "+string(key), "X-List: a, b")
		}
	})
}

func TestUnhealthyBackendsAreUsedIfAllAre(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(backendA, backendB)
		reg := prometheus.NewRegistry()
		b, u := checkedBackends(w, reg)
		defer end(b)
		w.set(backendA, 503)
		w.set(backendB, 503)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if got := servedBy(t, u); got != backendA+" "+backendB {
			t.Errorf("served by %q", got)
		}
		if got := sumOf(t, reg, "gateway_upstream_panic_picks_total"); got != 4 {
			t.Errorf("%v panic picks, want 4", got)
		}
		w.set(backendB, 200)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if got := servedBy(t, u); got != backendB {
			t.Errorf("served by %q, want the one that recovered", got)
		}
	})
}

func TestReloadChangesHealthChecks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(backendA, backendB)
		reg := prometheus.NewRegistry()
		b, u := checkedBackends(w, reg)
		w.set(backendA, 503)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if sumOf(t, reg, "gateway_upstream_healthy") != 1 {
			t.Error("the gauge does not show one healthy of two")
		}

		// A reload without changes keeps the results and the timing of the checks.
		b.Retain([]*Forwarder{b.Forwarder("", u.config)})
		if got := servedBy(t, u); got != backendB {
			t.Errorf("after an equal configuration served by %q", got)
		}

		// Other settings do not make a backend healthy.
		slower := u.config
		check := *u.config.HealthCheck
		check.IntervalMS *= 2
		slower.HealthCheck = &check
		b.Retain([]*Forwarder{b.Forwarder("", slower)})
		if got := servedBy(t, u); got != backendB {
			t.Errorf("after a change of the interval served by %q", got)
		}

		synctest.Wait()
		asked := len(w.heads(backendA))

		// If health checks are removed, their results do not count and no more checks are sent.
		without := u.config
		without.HealthCheck = nil
		other := b.Forwarder("", without)
		b.Retain([]*Forwarder{other})
		time.Sleep(5 * time.Second) // until slow start has ended
		if got := servedBy(t, other); got != backendA+" "+backendB {
			t.Errorf("without checks served by %q", got)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := len(w.heads(backendA)) - asked; got != 2 {
			t.Errorf("%d more requests, want the two of servedBy alone", got)
		}
		if sumOf(t, reg, "gateway_upstream_healthy") != 0 {
			t.Error("the gauge outlives the checks")
		}

		b.Retain([]*Forwarder{u})
		time.Sleep(time.Second)
		synctest.Wait() // a check is due at this moment
		b.Retain(nil)   // no route uses the upstream, so its checks end
		asked = len(w.heads(backendA))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := len(w.heads(backendA)); got != asked {
			t.Errorf("%d health checks after the upstream was removed", got-asked)
		}
		end(b)
	})
}
