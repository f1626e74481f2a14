package metric

import (
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func TestMetricsAreRegistered(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()

	Counter(registry, "a", "")
	CounterVec(registry, "b", "", "label").WithLabelValues("x")
	Gauge(registry, "c", "")
	GaugeVec(registry, "d", "", "label").WithLabelValues("x")
	GaugeFunc(registry, "e", "", func() float64 { return 5 })
	BoolFunc(registry, "f", "", func() bool { return true })
	HistogramVec(registry, "g", "", []float64{1}, "label").WithLabelValues("x")

	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if len(families) != 7 {
		t.Fatalf("got %d metrics, want 7", len(families))
	}

	wantGauges := map[string]float64{"e": 5, "f": 1} // the results of their functions
	for name, want := range wantGauges {
		i := slices.IndexFunc(families, func(family *dto.MetricFamily) bool { return family.GetName() == name })
		if i < 0 {
			t.Fatalf("%s is not registered", name)
		}
		if got := families[i].GetMetric()[0].GetGauge().GetValue(); got != want {
			t.Errorf("%s is %g, want %g", name, got, want)
		}
	}
}

func TestNilRegistererRegistersNothing(t *testing.T) {
	t.Parallel()
	for range 2 { // a second registration would panic
		Counter(nil, "a", "").Inc()
		GaugeFunc(nil, "b", "", func() float64 { return 0 })
	}
}

func TestValueReadsACounter(t *testing.T) {
	t.Parallel()
	c := Counter(nil, "a", "")
	c.Add(3)
	if got := Value(c); got != 3 {
		t.Errorf("got %d, want 3", got)
	}
}
