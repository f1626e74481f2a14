package proxy

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// gaugesOf returns the series of a metric by the values of their labels.
func gaugesOf(t *testing.T, reg prometheus.Gatherer, family string) map[string]float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range families {
		if f.GetName() != family {
			continue
		}
		for _, m := range f.GetMetric() {
			out[labelValues(m)] = m.GetGauge().GetValue()
		}
	}
	return out
}

func labelValues(m *dto.Metric) (text string) {
	for _, l := range m.GetLabel() {
		text += l.GetValue() + " "
	}
	return text
}

func TestConnectionMetrics(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	arrived := make(chan struct{}, 2)
	release := make(chan struct{})
	up := startTestServer(t, func(int, string) string {
		arrived <- struct{}{}
		<-release
		return ok
	})
	b := newTestProxy(t, pool.Options{Registerer: reg})
	u := b.Forwarder("", configFor(up.url))

	type connections struct {
		inUse float64
		idle  float64
	}
	expect := func(want connections) {
		t.Helper()
		got := gaugesOf(t, reg, "gateway_upstream_connections")
		if got[up.addr+" in_use "] != want.inUse || got[up.addr+" idle "] != want.idle || len(got) != 2 {
			t.Errorf("got %v, want %g in use and %g idle", got, want.inUse, want.idle)
		}
	}

	expect(connections{inUse: 0, idle: 0})
	done := make(chan error, 2)
	for range 2 {
		ex := newExchange(t, get("/"))
		go func() {
			_, err := u.Forward(t.Context(), ex)
			done <- err
		}()
	}
	<-arrived
	<-arrived
	expect(connections{inUse: 2, idle: 0})
	close(release)
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	expect(connections{inUse: 0, idle: 2})
	b.Retain(nil)
	if got := gaugesOf(t, reg, "gateway_upstream_connections"); len(got) != 0 {
		t.Errorf("%v of an upstream that is gone", got)
	}
	if got := gaugesOf(t, reg, "gateway_upstream_retry_budget"); len(got) != 0 {
		t.Errorf("%v of an upstream that is gone", got)
	}
}

func TestRetryBudgetMetrics(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	clock := testutil.NewClock(time.Unix(1_700_000_000, 0))
	b := newTestProxy(t, pool.Options{Registerer: reg, Now: clock.Now})
	u := b.Forwarder("", configFor("http://10.0.0.1:80"))
	expect := func(want float64) {
		t.Helper()
		if got := gaugesOf(t, reg, "gateway_upstream_retry_budget")["10.0.0.1:80 "]; got != want {
			t.Errorf("got %g, want %g", got, want)
		}
	}
	expect(10)
	for range 4 {
		u.upstreams[0].Retries.TryWithdraw(clock.Now())
	}
	expect(6)
	clock.Advance(1500 * time.Millisecond)
	expect(7.5)
	clock.Advance(time.Hour)
	expect(10)
}
