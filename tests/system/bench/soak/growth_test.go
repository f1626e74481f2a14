package soak

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// resource is a metric of a node that must not grow.
type resource struct {
	name, metric string
	unit         float64 // of the metric
	slack        float64 // growth that is allowed, in units; or maxGrowth, if that is more
	atRest       float64 // what may remain after the load, in units; 0: anything, since nodes remember clients
}

const maxGrowth = 0.10

var resources = []resource{
	{"resident memory, MiB", "process_resident_memory_bytes", 1 << 20, 6, 0},
	{"heap after a collection, MiB", "go_memstats_heap_alloc_bytes", 1 << 20, 4, 0},
	{"goroutines", "go_goroutines", 1, 100, 10},
	{"file descriptors", "process_open_fds", 1, 100, 10},
}

// sample has the value of each resource at a time of the run.
type sample struct {
	at     time.Duration
	values []float64
}

// takeSample collects the garbage first.
func takeSample(n *harness.Node, began time.Time) sample {
	n.AdminRequest("GET", "/debug/pprof/heap?gc=1", "")
	metrics := n.Metrics()
	s := sample{at: time.Since(began)}
	for _, res := range resources {
		s.values = append(s.values, metrics.Sum(res.metric)/res.unit)
	}
	return s
}

// observed holds the samples of a node before, during and after the load.
type observed struct {
	samples       []sample
	before, after sample
}

// waitForRest waits up to a minute until connections and goroutines of the load are gone.
func (o *observed) waitForRest(n *harness.Node, began time.Time) {
	harness.Poll(time.Minute, time.Second, func() bool {
		o.after = takeSample(n, began)
		return !slices.ContainsFunc(resources, func(res resource) bool { return !o.growth(res).isAtRest() })
	})
}

// growth is how one resource of one node developed.
type growth struct {
	resource
	before, after float64 // the load
	warm, end     float64 // lower quartiles of the second and the last fifth of the run
	perHour       float64 // slope of the regression line after the first fifth
}

// growth leaves out the first fifth of the run, in which the node warms up. It uses lower quartiles: a
// leak raises the minimum, a short stall does not.
func (o *observed) growth(res resource) growth {
	n := slices.Index(resources, res)
	g := growth{resource: res, before: o.before.values[n], after: o.after.values[n]}
	if fifth := len(o.samples) / 5; fifth > 0 {
		warm := o.samples[fifth:]
		g.warm, g.end, g.perHour = lowerQuartile(warm[:fifth], n), lowerQuartile(warm[len(warm)-fifth:], n), slopePerHour(warm, n)
	}
	return g
}

func (g growth) isAtRest() bool { return g.atRest == 0 || g.after <= g.before+g.atRest }

// holds reports whether the resource did not grow.
func (g growth) holds() bool {
	return g.end <= max(g.warm*(1+maxGrowth), g.warm+g.slack) && g.isAtRest()
}

func (g growth) String() string {
	return fmt.Sprintf("%s: %.1f when warm, %.1f at the end; %.1f before, %.1f after the load", g.name, g.warm, g.end, g.before, g.after)
}

func lowerQuartile(samples []sample, n int) float64 {
	var all []float64
	for _, s := range samples {
		all = append(all, s.values[n])
	}
	slices.Sort(all)
	return all[len(all)/4]
}

func slopePerHour(samples []sample, n int) float64 {
	var meanTime, meanValue, covariance, variance float64
	for _, s := range samples {
		meanTime += s.at.Hours() / float64(len(samples))
		meanValue += s.values[n] / float64(len(samples))
	}
	for _, s := range samples {
		covariance += (s.at.Hours() - meanTime) * (s.values[n] - meanValue)
		variance += (s.at.Hours() - meanTime) * (s.at.Hours() - meanTime)
	}
	return covariance / variance
}

// halfHour has a sample each ten seconds. All resources have the same values.
func halfHour(value func(i int) float64) *observed {
	all := func(v float64) []float64 { return slices.Repeat([]float64{v}, len(resources)) }
	o := &observed{before: sample{values: all(20)}, after: sample{values: all(20)}}
	for i := range 180 {
		o.samples = append(o.samples, sample{time.Duration(i) * 10 * time.Second, all(value(i))})
	}
	return o
}

func TestGrowth(t *testing.T) {
	f := func(name string, want bool, value func(i int) float64) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			for _, resource := range resources {
				if g := halfHour(value).growth(resource); g.holds() != want {
					t.Errorf("%s: holds is %t, want %t", g, g.holds(), want)
				}
			}
		})
	}
	f("constant", true, func(int) float64 { return 50 })
	f("warm-up", true, func(i int) float64 { return 500 - 400/float64(1+i) })
	f("one peak", true, func(i int) float64 { return 50 + 1000*float64(i/179) })
	f("up and down", true, func(i int) float64 { return 50 + float64(i%9) })
	f("leak", false, func(i int) float64 { return 50 + float64(i) })
	f("leak of a large value", false, func(i int) float64 { return 1000 + 2*float64(i) })
	f("late step", false, func(i int) float64 { return 50 + 150*float64(i/100) })
}

// Memory may remain after the load. Goroutines and file descriptors may not.
func TestGrowthAfterLoad(t *testing.T) {
	o := halfHour(func(int) float64 { return 50 })
	for n, res := range resources {
		o.after.values[n] = 31
		if g, want := o.growth(res), res.atRest == 0; g.holds() != want {
			t.Errorf("%s: holds is %t, want %t", g, g.holds(), want)
		}
	}
}

func TestSlopeIsPerHour(t *testing.T) {
	g := halfHour(func(i int) float64 { return 7 + float64(i)/360 }).growth(resources[0]) // an hour has 360 samples
	if math.Abs(g.perHour-1) > 1e-6 {
		t.Errorf("got %v per hour, want 1", g.perHour)
	}
}
