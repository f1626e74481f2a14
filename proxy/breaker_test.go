package proxy

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// What one node reports is received, counted, logged and used by another one.
func TestBreakersAreShared(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(status(503)))
	log := &bytes.Buffer{}
	reg := prometheus.NewRegistry()
	members := func() []string { return []string{"a", "b"} }
	a := newTestProxy(t, pool.Options{Self: "a", Members: members})
	b := newTestProxy(t, pool.Options{Self: "b", Members: members, Log: zerolog.New(log), Registerer: reg})
	var messages [][]byte
	a.SetBroadcast(func(m []byte) { messages = append(messages, m) })
	ua := a.Forwarder("", configFor(up.url))
	ub := b.Forwarder("", configFor(up.url))

	for range 5 {
		forward(t, ua, newExchange(t, get("/")))
	}
	for _, m := range messages {
		if err := b.Merge(m); err != nil {
			t.Fatal(err)
		}
	}
	want := func(state string, by ...string) {
		t.Helper()
		s := b.Breakers()[0]
		if s.Backend != up.addr || s.State != state || strings.Join(s.By, " ") != strings.Join(by, " ") {
			t.Fatalf("got %+v, want %s by %v", s, state, by)
		}
	}
	want("suspect", "a")
	forward(t, ub, newExchange(t, get("/")))
	want("open", "a", "b")
	if got := len(up.received()); got != 6 {
		t.Errorf("the upstream got %d requests, want 6", got)
	}
	if !strings.Contains(log.String(), `"state":"open","cause":"suspicion","by":"a"`) {
		t.Errorf("the log says %s", log)
	}
	if got := metricValue(t, reg, "gateway_breaker_messages_total", "in"); got != float64(len(messages)) {
		t.Errorf("%v messages counted, want %d", got, len(messages))
	}
	if got := metricValue(t, reg, "gateway_breaker_transitions_total", "open"); got != 1 {
		t.Errorf("%v openings counted", got)
	}
	if got := metricValue(t, reg, "gateway_breaker_state", up.addr); got != 3 {
		t.Errorf("the gauge is %v", got)
	}
}

// A node that joins later gets the same state by anti-entropy.
func TestAntiEntropyOfBreakers(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(status(503)))
	members := func() []string { return []string{"a", "b"} }
	a := newTestProxy(t, pool.Options{Self: "a", Members: members})
	b := newTestProxy(t, pool.Options{Self: "b", Members: members})
	u := a.Forwarder("", configFor(up.url))
	for range 5 {
		forward(t, u, newExchange(t, get("/")))
	}
	state, err := a.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Merge(state); err != nil {
		t.Fatal(err)
	}
	b.Forwarder("", configFor(up.url)) // its state was received before it was used
	if s := b.Breakers()[0]; s.State != "suspect" {
		t.Errorf("got %+v", s)
	}
}

// metricValue returns the value of the series that has the label's value.
func metricValue(t *testing.T, reg *prometheus.Registry, name, label string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.Metric {
			for _, l := range m.Label {
				if f.GetName() == name && l.GetValue() == label {
					return m.GetCounter().GetValue() + m.GetGauge().GetValue()
				}
			}
		}
	}
	t.Fatalf("no %s of %s", name, label)
	return 0
}

func TestOverrideOfABackend(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(ok))
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url))
	if _, err := b.Override(up.addr, "open", time.Minute); err != nil {
		t.Fatal(err)
	}
	var open *OpenError
	_, err := u.Forward(t.Context(), newExchange(t, get("/")))
	if !errors.As(err, &open) || open.RetryAfter < 50*time.Second {
		t.Errorf("got %v, want to come back in a minute", err)
	}
	if _, err := b.Override(up.addr, "auto", 0); err != nil {
		t.Fatal(err)
	}
	forward(t, u, newExchange(t, get("/")))
	_, err = b.Override(up.addr, "shut", time.Minute)
	if err == nil || !strings.Contains(err.Error(), "must be one of open, closed, auto") {
		t.Errorf("got %v", err)
	}
	if _, err := b.Override("nobody:80", "open", time.Minute); !errors.Is(err, breaker.ErrUnknownBackend) {
		t.Errorf("got %v", err)
	}
}

// A reload changes the settings of existing breakers.
func TestRetainConfiguresBreakers(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(status(503)))
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url))
	forward(t, u, newExchange(t, get("/")))
	u = b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.Breaker.Failures = 2 }))
	b.Retain([]*Forwarder{u})
	forward(t, u, newExchange(t, get("/")))
	if s := b.Breakers()[0]; s.State != "open" {
		t.Errorf("got %+v, want the new threshold and the old count", s)
	}
}

func TestFailureRatioOpens(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, func(n int, _ string) string { return []string{ok, status(502)}[n%2] })
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.Breaker.FailureRatio = 0.4 }))
	for range 9 {
		forward(t, u, newExchange(t, get("/")))
	}
	if s := b.Breakers()[0]; s.State != "open" {
		t.Errorf("got %+v after every second request failed", s)
	}
}

// A reload with other TLS settings creates a new upstream. If the reload fails, the old upstream continues
// with its breaker.
func TestFailedReloadKeepsBreakers(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	b := newTestProxy(t, pool.Options{
		Registerer: reg,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, errors.New("refused")
		},
	})
	config := configFor("https://10.0.0.1")
	u := b.Forwarder("", config)
	b.Retain([]*Forwarder{u})
	fail := func(u *Forwarder, times int) {
		for range times {
			_, _ = u.Forward(t.Context(), newExchange(t, get("/")))
		}
	}
	fail(u, 3)
	config.TLS.ServerName = "other"
	next := b.Forwarder("", config)
	fail(u, 2)
	if s := b.Breakers(); len(s) != 1 || s[0].State != "open" {
		t.Fatalf("got %+v", s)
	}
	b.Forwarder("", config)
	if got := metricValue(t, reg, "gateway_breaker_state", "https://10.0.0.1:443"); got != 3 {
		t.Errorf("the gauge is %v", got)
	}
	b.Retain([]*Forwarder{next})
	if s := b.Breakers(); len(s) != 1 || s[0].State != "open" {
		t.Errorf("after the reload: %+v", s)
	}
	if got := metricValue(t, reg, "gateway_breaker_state", "https://10.0.0.1:443"); got != 3 {
		t.Errorf("after the reload the gauge is %v", got)
	}
}

// An upstream that sheds load with 503 still completes other requests. It counts as dead only when it completes none.
func TestUpstreamThatShedsLoadIsNotDead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		up := newMemoryBackend(func(_ int, head string) string {
			if work, isWork := strings.CutPrefix(strings.Fields(head)[1], "/work/"); isWork {
				took, _ := time.ParseDuration(work)
				time.Sleep(took)
				return "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
			}
			return "HTTP/1.1 503 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
		})
		backends := newProxy(pool.Options{Dial: up.dial})
		defer end(backends)
		u := backends.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.TimeoutMS = 120_000 }))
		shed := func() {
			for range 20 {
				_, _ = u.Forward(t.Context(), newExchange(t, get("/")))
				time.Sleep(time.Millisecond)
			}
		}
		var inProgress sync.WaitGroup
		inProgress.Go(func() { forward(t, u, newExchange(t, get("/work/1m"))) })
		for _, took := range []time.Duration{10 * time.Millisecond, 5 * time.Second} {
			forward(t, u, newExchange(t, get("/work/"+took.String())))
			time.Sleep(took)
			shed()
			if u.IsOpen() {
				t.Errorf("the breaker is open, although the upstream completes a request every %s", took)
			}
		}
		time.Sleep(10 * time.Second)
		shed()
		if !u.IsOpen() {
			t.Error("the breaker is closed, although the upstream completes no more requests")
		}
		inProgress.Wait()
	})
}
