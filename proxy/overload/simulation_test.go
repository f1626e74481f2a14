package overload

import (
	"flag"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var seeds = flag.Uint64("seeds", 1, "how often the simulation runs each scenario; the worst run counts")

const unlimited = 1 << 20

func lognormal(mean, sigma float64) func(*rand.Rand, bool) float64 {
	return func(r *rand.Rand, _ bool) float64 { return mean * math.Exp(sigma*r.NormFloat64()-sigma*sigma/2) }
}

// mixture takes the work from rare with the given probability.
func mixture(usual, rare func(*rand.Rand, bool) float64, probability float64) func(*rand.Rand, bool) float64 {
	return func(r *rand.Rand, isHeavy bool) float64 {
		if r.Float64() < probability {
			return rare(r, isHeavy)
		}
		return usual(r, isHeavy)
	}
}

func costlyIfHeavy(r *rand.Rand, isHeavy bool) float64 {
	if isHeavy {
		return lognormal(2, 0.2)(r, true)
	}
	return lognormal(0.01, 0.3)(r, false)
}

func choose[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}

// with returns a variant that must reach these percentages of useful work, and of success for the light callers.
func (s scenario) with(name string, minUseful, minLight float64, change func(*scenario)) scenario {
	s.name, s.minUseful, s.minLight = name, minUseful, minLight
	change(&s)
	return s
}

// api has 8 workers of 40 ms, three times the load, and clients that give up after a second.
func api() scenario {
	return scenario{
		workers: 8, work: lognormal(0.04, 0.3), capacity: 200, warm: 20, length: 60, timeout: 1, nodes: 3,
		load: 3, lights: 9, lightLoad: 0.45, heavyWarmLoad: 0.05,
	}
}

// uneven has requests of 10 ms, but 5 % take a second.
func uneven() scenario {
	s := api()
	s.workers, s.capacity, s.timeout, s.length, s.load = 32, 32/0.0595, 5, 120, 2
	s.work = mixture(lognormal(0.01, 0.5), lognormal(1, 0.4), 0.05)
	return s
}

// model is a language model, whose answers get slower the more it computes at once.
func model() scenario {
	s := api()
	s.workers, s.work, s.capacity, s.warm, s.length, s.timeout, s.load = 32, lognormal(5, 0.7), 3.2, 600, 1800, 60, 2
	s.speed = func(running int, _ float64) float64 { return 1 / (1 + float64(running)/32) }
	return s
}

// roomy has a worker for every request.
func roomy() scenario {
	s := api()
	s.workers, s.capacity, s.load, s.timeout, s.isHealthy = unlimited, 600, 0.5, 5, true
	return s
}

func overloads() []scenario {
	return []scenario{
		api().with("1.05 times the load", 85, 99, func(s *scenario) { s.load = 1.05 }),
		api().with("1.5 times the load", 85, 99, func(s *scenario) { s.load = 1.5 }),
		api().with("3 times the load", 85, 99, func(*scenario) {}),
		api().with("10 times the load", 85, 85, func(s *scenario) { s.load = 10 }),
		api().with("15 minutes", 85, 99, func(s *scenario) { s.load, s.length = 2, 900 }),
		api().with("cold start", 85, 90, func(s *scenario) { s.warm = 0 }),
		api().with("a fifth of the messages is lost", 85, 95, func(s *scenario) { s.loss = 0.2 }),
		api().with("each caller stays with one node", 85, 95, func(s *scenario) { s.sticky = true }),
		api().with("10 nodes", 85, 95, func(s *scenario) { s.nodes = 10 }),
		api().with("30 nodes", 85, 85, func(s *scenario) { s.nodes = 30 }),
		api().with("5,000 equal callers", 85, 40, func(s *scenario) { s.lights, s.allEqual, s.load = 5000, true, 2 }),
		api().with("400 connections", 85, 85, func(s *scenario) { s.connections, s.heavyTimeout = 400, 30 }),
		api().with("6 of 8 workers fail for a while", 85, 90, func(s *scenario) {
			s.load, s.lightLoad, s.usableLoad = 0.8, 0.15, (0.25+0.8)/2
			s.workersAt = func(t float64) int { return choose(0 < t && t < 30, 2, 8) }
		}),
		api().with("400 workers of 400 ms", 85, 99, func(s *scenario) {
			s.workers, s.work, s.capacity, s.load, s.timeout, s.warm = 400, lognormal(0.4, 0.3), 1000, 2, 5, 120
		}),
		api().with("requests of 1 ms", 85, 99, func(s *scenario) {
			s.workers, s.work, s.capacity, s.load, s.warm, s.length = 4, lognormal(0.001, 0.5), 4000, 2, 3, 20
		}),
		api().with("requests share the CPU", 85, 85, func(s *scenario) {
			s.workers = unlimited
			s.speed = func(n int, _ float64) float64 { return min(1, 8/float64(n)) / (1 + max(0, float64(n)-16)/200) }
		}),
		api().with("one caller costs 200 times more", 85, 70, func(s *scenario) {
			s.workers, s.capacity, s.timeout, s.length, s.work = 32, 3200, 5, 120, costlyIfHeavy
			s.heavyWarmLoad, s.lightLoad, s.load = 0.0005, 0.1, 0.115
		}),
		uneven().with("uneven requests", 85, 99, func(*scenario) {}),
		model().with("language model, streamed", 85, 95, func(s *scenario) { s.streams = true }),
		model().with("language model, whole answers", 85, 95, func(*scenario) {}),
	}
}

func healthyUpstreams() []scenario {
	nearCapacity := func(s *scenario) { s.load, s.isHealthy = 0.8, true }
	return []scenario{
		api().with("0.8 times the load", 98, 99, nearCapacity),
		uneven().with("uneven requests at 0.8", 98, 99, nearCapacity),
		model().with("whole answers at 0.8", 98, 99, nearCapacity),
		model().with("streamed answers at 0.8", 98, 99, func(s *scenario) { nearCapacity(s); s.streams = true }),
		roomy().with("10 times the traffic", 98, 99, func(s *scenario) { s.load = 5 }),
		roomy().with("10 times slower", 98, 99, func(s *scenario) {
			s.speed = func(_ int, t float64) float64 { return choose(t > 0, 0.1, 1) }
		}),
		roomy().with("2 s become 6 s", 98, 99, func(s *scenario) {
			s.work, s.timeout, s.length, s.capacity = lognormal(2, 0.3), 30, 200, 100
			s.speed = func(_ int, t float64) float64 { return choose(t > 0, 1./3, 1) }
		}),
		roomy().with("pauses of 2 s", 98, 99, func(s *scenario) {
			s.speed = func(_ int, t float64) float64 { return choose(t > 0 && math.Mod(t, 15) < 2, 0.001, 1) }
		}),
		roomy().with("a caller sends slow requests", 98, 99, func(s *scenario) {
			s.work, s.heavyWarmLoad, s.load = costlyIfHeavy, 0, 1
		}),
		roomy().with("a caller hangs up on slow requests", 98, 99, func(s *scenario) {
			s.work, s.heavyWarmLoad, s.load, s.heavyTimeout = costlyIfHeavy, 0, 2, 0.5
		}),
	}
}

// laterScenarios were written after the algorithm. Low thresholds show where it is weak.
func laterScenarios() []scenario {
	return []scenario{
		api().with("the coordinator fails", 85, 99, func(s *scenario) { s.killAt = 20 }),
		api().with("a sudden flood, 5 s after the start", 88, 99.5, func(s *scenario) { s.warm, s.length = 5, 20 }),
		api().with("the nodes lose each other", 85, 80, func(s *scenario) { s.splitAt = 20 }),
		api().with("messages take up to 300 ms", 65, 70, func(s *scenario) { s.delay = 0.3 }),
		api().with("a flood from 1,000 addresses", 85, 3, func(s *scenario) { s.heavyNames = 1000 }),
		api().with("the same, and the others have high priority", 85, 99, func(s *scenario) {
			s.heavyNames, s.lightPriority = 1000, High
		}),
		api().with("clients retry 3 times at once", 85, 99, func(s *scenario) { s.load, s.retries = 2, 3 }),
		api().with("the flood comes for 5 s of every 30", 85, 95, func(s *scenario) {
			s.length, s.usableLoad = 120, (5+25*0.45)/30
			s.loadAt = func(t float64) float64 { return choose(math.Mod(t, 30) < 5, 1., 0) }
		}),
		api().with("the load grows over 10 minutes", 85, 99, func(s *scenario) {
			s.length, s.load, s.usableLoad = 600, 2, 0.9
			s.loadAt = func(t float64) float64 { return t / 600 }
		}),
		api().with("the upstream grows from 8 to 32 workers", 85, 99, func(s *scenario) {
			s.usableLoad = (1 + 3) / 2
			s.workersAt = func(t float64) int { return choose(t < 30, 8, 32) }
		}),
		api().with("a third of the requests fails at once", 85, 99, func(s *scenario) { s.errors = 1. / 3 }),
		// The result depends heavily on the seed: other traffic takes the capacity that a lower limit frees, which
		// hides its effect. 40 seeds give 80 % on average, and at least 52.
		api().with("half of the capacity goes to traffic past the gateway", 50, 45, func(s *scenario) {
			s.bypass, s.usableLoad, s.lightLoad = 0.5, 0.5, 0.2
		}),
		api().with("protection is turned on after the collapse", 70, 75, func(s *scenario) { s.warm, s.queued = 0, 400 }),
		api().with("some requests skip the queue of the upstream", 85, 95, func(s *scenario) { s.instant = 0.1 }),
		api().with("the same, and the flood begins with a pause of 1 s", 85, 90, func(s *scenario) {
			s.instant, s.speed = 0.1, func(_ int, t float64) float64 { return choose(0 < t && t < 1, 0.001, 1) }
		}),
		api().with("a fifth of the flood skips the queue", 85, 95, func(s *scenario) { s.instant, s.length = 0.6, 20 }),
		api().with("the heavy caller hangs up after 50 ms", 85, 95, func(s *scenario) {
			s.heavyTimeout, s.usableLoad = 0.05, 0.45
		}),
		roomy().with("healthy, and a fifth of the requests become long polls", 95, 99, func(s *scenario) {
			s.timeout, s.length = 40, 120
			s.work = mixture(lognormal(0.04, 0.3), lognormal(20, 0.1), 0.2)
		}),
		// For half a second, this looks like a healthy upstream that has become slower. What is admitted meanwhile takes
		// the upstream several seconds. 50 seeds give 77 % on average, and at least 70.
		api().with("requests share the CPU, and two thirds of it go away", 65, 65, func(s *scenario) {
			s.workers, s.length, s.load, s.lightLoad, s.heavyWarmLoad, s.usableLoad = unlimited, 20, 0.8, 0.15, 0.65, 1./3
			s.speed = func(n int, t float64) float64 { return min(1, choose(t > 0, 8./3, 8)/float64(n)) }
		}),
		api().with("an upstream that thrashes pauses for 3 s", 85, 85, func(s *scenario) {
			s.workers, s.length, s.timeout, s.load, s.heavyWarmLoad, s.usableLoad = unlimited, 40, 5, 0.7, 0.25, 0.7
			s.speed = func(n int, t float64) float64 {
				return choose(0 < t && t < 3, 0.001, min(1, 8/float64(n))/(1+max(float64(n)-8, 0)/200))
			}
		}),
		api().with("a pause of 8 s, and then 1.1 times the load", 80, 95, func(s *scenario) {
			s.length, s.timeout, s.load, s.heavyWarmLoad = 90, 10, 1.1, 0.35
			s.speed = func(_ int, t float64) float64 { return choose(0 < t && t < 8, 0.001, 1) }
		}),
		roomy().with("healthy, 10 times slower, and impatient clients", 99, 99, func(s *scenario) {
			s.timeout, s.length = 1, 20
			s.speed = func(_ int, t float64) float64 { return choose(t > 0, 0.1, 1) }
		}),
		// This looks like a slight overload, and only an experiment can tell them apart.
		roomy().with("the same, but it slows down over 5 s", 93, 93, func(s *scenario) {
			s.timeout, s.length = 1, 20
			s.speed = func(_ int, t float64) float64 { return 1 / (1 + 9*min(max(t/5, 0), 1)) }
		}),
	}
}

// TestSimulation prints its results with -v.
func TestSimulation(t *testing.T) {
	for _, group := range [][]scenario{overloads(), healthyUpstreams(), laterScenarios()} {
		for _, s := range group {
			t.Run(s.name, func(t *testing.T) {
				t.Parallel()
				worst := result{useful: 100, light: 100}
				for seed := range *seeds {
					r := simulate(s, seed+1)
					worst.useful, worst.light = min(worst.useful, r.useful), min(worst.light, r.light)
					worst.rejected = max(worst.rejected, r.rejected)
				}
				t.Logf("| %s | %.0f | %.1f | %.1f |", s.name, worst.useful, worst.light, worst.rejected)
				if worst.useful < s.minUseful || worst.light < s.minLight {
					t.Errorf("useful work and light callers: got %.1f and %.1f %%, want at least %g and %g",
						worst.useful, worst.light, s.minUseful, s.minLight)
				}
				if s.isHealthy && worst.rejected > 0 {
					t.Errorf("%.1f %% of the requests to a healthy upstream were rejected", worst.rejected)
				}
			})
		}
	}
}

// The scenarios are meaningful only if the upstream collapses without protection.
func TestShadowModeChangesNothing(t *testing.T) {
	s := api()
	s.shadow = true
	if r := simulate(s, 1); r.useful > 5 || r.rejected > 0 || r.messages > 0 {
		t.Errorf("got %+v, want a collapse without rejections and messages", r)
	}
}

func TestNoMessagesWithoutAnAlarm(t *testing.T) {
	if r := simulate(roomy(), 1); r.messages > 0 {
		t.Errorf("got %d messages", r.messages)
	}
}

func TestSimulationIsDeterministic(t *testing.T) {
	if a, b := simulate(api(), 1), simulate(api(), 1); a != b {
		t.Errorf("got %+v and %+v", a, b)
	}
}

// A healthy upstream without any limit gets 40 requests/s of 30 ms. Then slow requests are added.
func TestSlowRequestsBlockNoOthers(t *testing.T) {
	for name, c := range map[string]struct {
		rate, seconds, sigma float64
		callers              int // of the slow requests
	}{
		"a slow endpoint": {10, 5, 0.4, 5000},
		"long polls":      {4, 20, 0.1, 5000},
		"one attacker":    {20, 25, 0.01, 1},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(testutil.CaseName(name, nodes), func(t *testing.T) {
				t.Parallel()
				s := roomy()
				s.nodes, s.timeout, s.heavyTimeout, s.length, s.capacity, s.lights, s.heavyNames = nodes, 1, 30, 120, 100, 5000, c.callers
				s.lightLoad, s.heavyWarmLoad, s.load = 0.4, 0, 0.4+c.rate/100
				s.work = func(r *rand.Rand, isHeavy bool) float64 {
					return choose(isHeavy, lognormal(c.seconds, c.sigma), lognormal(0.03, 0.4))(r, isHeavy)
				}
				for seed := range max(*seeds, 10) {
					if r := simulate(s, seed+1); r.light < 100 || r.rejected > 0 {
						t.Errorf("seed %d: %.1f %% of the fast requests succeed, and %.1f %% of all are rejected", seed+1, r.light, r.rejected)
					}
				}
			})
		}
	}
}

// The latency of a healthy upstream jumps from 40 ms to 160 or 400 ms, and clients give up after a second. Both runs
// have the same requests, so a single additional timeout is the fault of the gates. About 1 of 300 seeds fails, and
// more at lower rates, because too few requests are early.
func TestSlowerUpstreamLosesNoRequest(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		for _, rate := range []float64{60, 300} {
			for _, slowdown := range []float64{4, 10} {
				t.Run(testutil.CaseName(nodes, rate, slowdown), func(t *testing.T) {
					t.Parallel()
					s := roomy()
					s.nodes, s.capacity, s.warm, s.length, s.timeout, s.isPaired = nodes, 2*rate, 5, 10, 1, true
					s.speed = func(_ int, t float64) float64 { return choose(t > 0, 1/slowdown, 1) }
					unprotected := s
					unprotected.shadow = true
					for seed := range max(*seeds, 20) {
						got, want := simulate(s, seed+1), simulate(unprotected, seed+1)
						if got.timeouts > want.timeouts || got.rejected > 0 {
							t.Errorf("seed %d: got %+v, and %d timeouts without protection", seed+1, got, want.timeouts)
						}
					}
				})
			}
		}
	}
}

// Twice the capacity arrives for 5 s of every 30, and the clients wait for 30 s.
func TestQueueThatDrainsCostsNoRequest(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		s := api()
		s.nodes, s.work, s.capacity, s.load, s.timeout, s.length, s.isHealthy = nodes, lognormal(0.2, 0.3), 40, 2, 30, 180, true
		s.loadAt = func(t float64) float64 { return choose(math.Mod(t, 30) < 5, 1., 0) }
		for seed := range max(*seeds, 10) {
			if r := simulate(s, seed+1); r.rejected > 0 || r.light < 100 {
				t.Errorf("%d nodes, seed %d: got %+v, want no failure", nodes, seed+1, r)
			}
		}
	}
}

// At 0.8 times the capacity, a burst can raise an alarm. Its queue then drains, whatever the limit is.
func TestBurstBelowTheCapacityCostsNoRequest(t *testing.T) {
	s := api()
	s.warm, s.length, s.load, s.isHealthy = 5, 20, 0.8, true
	for seed := range max(*seeds, 40) {
		if r := simulate(s, seed+1); r.timeouts > 0 || r.rejected > 0 {
			t.Errorf("seed %d: got %+v, want no failure", seed+1, r)
		}
	}
}

// All callers of a flood are idle, so they start without a permit while the alarm is unconfirmed.
func TestFloodFromManyCallersSparesHighPriority(t *testing.T) {
	s := api()
	s.warm, s.length, s.heavyNames, s.lightPriority = 5, 20, 1000, High
	for seed := range max(*seeds, 40) {
		if r := simulate(s, seed+1); r.light < 99 {
			t.Errorf("seed %d: %.1f %% of the requests with high priority succeed", seed+1, r.light)
		}
	}
}

// A pause, as for garbage collection, raises the latency just when a lower limit should reduce it.
func TestPauseDuringTheFirstExperimentLetsNoFloodIn(t *testing.T) {
	for _, from := range []float64{1, 1.5, 2} {
		s := api()
		s.warm, s.length = 5, 20
		s.speed = func(_ int, t float64) float64 { return choose(from < t && t < from+0.3, 0.001, 1) }
		for seed := range max(*seeds, 10) {
			if r := simulate(s, seed+1); r.useful < 85 {
				t.Errorf("pause after %g s, seed %d: got %.0f %% useful work, want at least 85", from, seed+1, r.useful)
			}
		}
	}
}

// The queue that 200 connections make takes 2 s, and the other callers give up after 1 s. If they waited instead, the
// flooded latency could become the baseline; see "What it does not cover" in the guide.
func TestLatencyAtWhichClientsGiveUpDoesNotBecomeTheBaseline(t *testing.T) {
	for _, history := range []float64{6, 120} {
		for _, nodes := range []int{1, 3} {
			s := api()
			s.nodes, s.workers, s.capacity, s.warm, s.lights, s.lightLoad, s.heavyWarmLoad = nodes, 4, 100, history, 5, 0.1, 0
			s.connections, s.heavyTimeout = 200, 30
			for seed := range max(*seeds, 10) {
				if r := simulate(s, seed+1); r.light < 80 {
					t.Errorf("after %g s on %d nodes, seed %d: %.1f %% of the other callers' requests succeed", history, nodes, seed+1, r.light)
				}
			}
		}
	}
}
