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

// lognormal returns a distribution of work with this mean, in seconds. sigma is the standard deviation of its
// logarithm.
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

// atLeast is the worst [result] with which a scenario passes, in percent.
type atLeast struct {
	useful float64 // goodput, relative to the possible maximum
	light  float64 // successful requests of the light callers
}

// with returns a variant of the scenario that must reach the given result.
func (s scenario) with(name string, want atLeast, change func(*scenario)) scenario {
	s.name = name
	s.minUseful = want.useful
	s.minLight = want.light
	change(&s)
	return s
}

// api has 8 workers of 40 ms, three times the load, and clients that give up after a second.
func api() scenario {
	return scenario{
		workers:       8,
		work:          lognormal(0.04, 0.3),
		capacity:      200,
		warm:          20,
		length:        60,
		timeout:       1,
		nodes:         3,
		load:          3,
		lights:        9,
		lightLoad:     0.45,
		heavyWarmLoad: 0.05,
	}
}

// uneven has requests of 10 ms, but 5 % take a second.
func uneven() scenario {
	s := api()
	s.workers = 32
	s.capacity = 32 / 0.0595
	s.timeout = 5
	s.length = 120
	s.load = 2
	s.work = mixture(lognormal(0.01, 0.5), lognormal(1, 0.4), 0.05)
	return s
}

// model is a language model, whose answers get slower the more it computes at once.
func model() scenario {
	s := api()
	s.workers = 32
	s.work = lognormal(5, 0.7)
	s.capacity = 3.2
	s.warm = 600
	s.length = 1800
	s.timeout = 60
	s.load = 2
	s.speed = func(running int, _ float64) float64 { return 1 / (1 + float64(running)/32) }
	return s
}

// roomy has a worker for every request.
func roomy() scenario {
	s := api()
	s.workers = unlimited
	s.capacity = 600
	s.load = 0.5
	s.timeout = 5
	s.isHealthy = true
	return s
}

func overloads() []scenario {
	return []scenario{
		api().with("1.05 times the load", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.load = 1.05
		}),
		api().with("1.5 times the load", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.load = 1.5
		}),
		api().with("3 times the load", atLeast{useful: 85, light: 99}, func(*scenario) {}),
		api().with("10 times the load", atLeast{useful: 85, light: 85}, func(s *scenario) {
			s.load = 10
		}),
		api().with("15 minutes", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.load = 2
			s.length = 900
		}),
		api().with("cold start", atLeast{useful: 85, light: 90}, func(s *scenario) {
			s.warm = 0
		}),
		api().with("a fifth of the messages is lost", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.loss = 0.2
		}),
		api().with("each caller stays with one node", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.sticky = true
		}),
		api().with("10 nodes", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.nodes = 10
		}),
		api().with("30 nodes", atLeast{useful: 85, light: 85}, func(s *scenario) {
			s.nodes = 30
		}),
		api().with("5,000 equal callers", atLeast{useful: 85, light: 40}, func(s *scenario) {
			s.lights = 5000
			s.allEqual = true
			s.load = 2
		}),
		api().with("400 connections", atLeast{useful: 85, light: 85}, func(s *scenario) {
			s.connections = 400
			s.heavyTimeout = 30
		}),
		api().with("6 of 8 workers fail for a while", atLeast{useful: 85, light: 90}, func(s *scenario) {
			s.load = 0.8
			s.lightLoad = 0.15
			s.usableLoad = (0.25 + 0.8) / 2
			s.workersAt = func(t float64) int { return choose(0 < t && t < 30, 2, 8) }
		}),
		api().with("400 workers of 400 ms", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.workers = 400
			s.work = lognormal(0.4, 0.3)
			s.capacity = 1000
			s.load = 2
			s.timeout = 5
			s.warm = 120
		}),
		api().with("requests of 1 ms", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.workers = 4
			s.work = lognormal(0.001, 0.5)
			s.capacity = 4000
			s.load = 2
			s.warm = 3
			s.length = 20
		}),
		api().with("requests share the CPU", atLeast{useful: 85, light: 85}, func(s *scenario) {
			s.workers = unlimited
			s.speed = func(n int, _ float64) float64 { return min(1, 8/float64(n)) / (1 + max(0, float64(n)-16)/200) }
		}),
		api().with("one caller costs 200 times more", atLeast{useful: 85, light: 70}, func(s *scenario) {
			s.workers = 32
			s.capacity = 3200
			s.timeout = 5
			s.length = 120
			s.work = costlyIfHeavy
			s.heavyWarmLoad = 0.0005
			s.lightLoad = 0.1
			s.load = 0.115
		}),
		uneven().with("uneven requests", atLeast{useful: 85, light: 99}, func(*scenario) {}),
		model().with("language model, streamed", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.streams = true
		}),
		model().with("language model, whole answers", atLeast{useful: 85, light: 95}, func(*scenario) {}),
	}
}

func healthyUpstreams() []scenario {
	nearCapacity := func(s *scenario) {
		s.load = 0.8
		s.isHealthy = true
	}

	return []scenario{
		api().with("0.8 times the load", atLeast{useful: 98, light: 99}, nearCapacity),
		uneven().with("uneven requests at 0.8", atLeast{useful: 98, light: 99}, nearCapacity),
		model().with("whole answers at 0.8", atLeast{useful: 98, light: 99}, nearCapacity),
		model().with("streamed answers at 0.8", atLeast{useful: 98, light: 99}, func(s *scenario) {
			nearCapacity(s)
			s.streams = true
		}),
		roomy().with("10 times the traffic", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.load = 5
		}),
		roomy().with("10 times slower", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.speed = func(_ int, t float64) float64 { return choose(t > 0, 0.1, 1) }
		}),
		roomy().with("2 s become 6 s", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.work = lognormal(2, 0.3)
			s.timeout = 30
			s.length = 200
			s.capacity = 100
			s.speed = func(_ int, t float64) float64 { return choose(t > 0, 1./3, 1) }
		}),
		roomy().with("pauses of 2 s", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.speed = func(_ int, t float64) float64 { return choose(t > 0 && math.Mod(t, 15) < 2, 0.001, 1) }
		}),
		roomy().with("a caller sends slow requests", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.work = costlyIfHeavy
			s.heavyWarmLoad = 0
			s.load = 1
		}),
		roomy().with("a caller hangs up on slow requests", atLeast{useful: 98, light: 99}, func(s *scenario) {
			s.work = costlyIfHeavy
			s.heavyWarmLoad = 0
			s.load = 2
			s.heavyTimeout = 0.5
		}),
	}
}

// laterScenarios were written after the algorithm. Low thresholds show where it is weak.
func laterScenarios() []scenario {
	return []scenario{
		api().with("the coordinator fails", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.killAt = 20
		}),
		api().with("a sudden flood, 5 s after the start", atLeast{useful: 88, light: 99.5}, func(s *scenario) {
			s.warm = 5
			s.length = 20
		}),
		api().with("the nodes lose each other", atLeast{useful: 85, light: 80}, func(s *scenario) {
			s.splitAt = 20
		}),
		api().with("messages take up to 300 ms", atLeast{useful: 65, light: 70}, func(s *scenario) {
			s.delay = 0.3
		}),
		api().with("a flood from 1,000 addresses", atLeast{useful: 85, light: 3}, func(s *scenario) {
			s.heavyNames = 1000
		}),
		api().with("the same, and the others have high priority", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.heavyNames = 1000
			s.lightPriority = High
		}),
		api().with("clients retry 3 times at once", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.load = 2
			s.retries = 3
		}),
		api().with("the flood comes for 5 s of every 30", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.length = 120
			s.usableLoad = (5 + 25*0.45) / 30
			s.loadAt = func(t float64) float64 { return choose(math.Mod(t, 30) < 5, 1., 0) }
		}),
		api().with("the load grows over 10 minutes", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.length = 600
			s.load = 2
			s.usableLoad = 0.9
			s.loadAt = func(t float64) float64 { return t / 600 }
		}),
		api().with("the upstream grows from 8 to 32 workers", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.usableLoad = (1 + 3) / 2
			s.workersAt = func(t float64) int { return choose(t < 30, 8, 32) }
		}),
		api().with("a third of the requests fails at once", atLeast{useful: 85, light: 99}, func(s *scenario) {
			s.errors = 1. / 3
		}),
		// The result depends heavily on the seed: other traffic takes the capacity that a lower limit frees, which
		// hides its effect. 40 seeds give 80 % on average, and at least 52.
		api().with("half of the capacity goes to traffic past the gateway",
			atLeast{useful: 50, light: 45}, func(s *scenario) {
				s.bypass = 0.5
				s.usableLoad = 0.5
				s.lightLoad = 0.2
			}),
		api().with("protection is turned on after the collapse", atLeast{useful: 70, light: 75}, func(s *scenario) {
			s.warm = 0
			s.queued = 400
		}),
		api().with("some requests skip the queue of the upstream", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.instant = 0.1
		}),
		api().with("the same, and the flood begins with a pause of 1 s",
			atLeast{useful: 85, light: 90}, func(s *scenario) {
				s.instant = 0.1
				s.speed = func(_ int, t float64) float64 { return choose(0 < t && t < 1, 0.001, 1) }
			}),
		api().with("a fifth of the flood skips the queue", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.instant = 0.6
			s.length = 20
		}),
		api().with("the heavy caller hangs up after 50 ms", atLeast{useful: 85, light: 95}, func(s *scenario) {
			s.heavyTimeout = 0.05
			s.usableLoad = 0.45
		}),
		roomy().with("healthy, and a fifth of the requests become long polls",
			atLeast{useful: 95, light: 99}, func(s *scenario) {
				s.timeout = 40
				s.length = 120
				s.work = mixture(lognormal(0.04, 0.3), lognormal(20, 0.1), 0.2)
			}),
		// For half a second, this looks like a healthy upstream that has become slower. What is admitted meanwhile
		// takes the upstream several seconds. 50 seeds give 77 % on average, and at least 70.
		api().with("requests share the CPU, and two thirds of it go away",
			atLeast{useful: 65, light: 65}, func(s *scenario) {
				s.workers = unlimited
				s.length = 20
				s.load = 0.8
				s.lightLoad = 0.15
				s.heavyWarmLoad = 0.65
				s.usableLoad = 1. / 3
				s.speed = func(n int, t float64) float64 { return min(1, choose(t > 0, 8./3, 8)/float64(n)) }
			}),
		api().with("an upstream that thrashes pauses for 3 s", atLeast{useful: 85, light: 85}, func(s *scenario) {
			s.workers = unlimited
			s.length = 40
			s.timeout = 5
			s.load = 0.7
			s.heavyWarmLoad = 0.25
			s.usableLoad = 0.7
			s.speed = func(n int, t float64) float64 {
				return choose(0 < t && t < 3, 0.001, min(1, 8/float64(n))/(1+max(float64(n)-8, 0)/200))
			}
		}),
		api().with("a pause of 8 s, and then 1.1 times the load", atLeast{useful: 80, light: 95}, func(s *scenario) {
			s.length = 90
			s.timeout = 10
			s.load = 1.1
			s.heavyWarmLoad = 0.35
			s.speed = func(_ int, t float64) float64 { return choose(0 < t && t < 8, 0.001, 1) }
		}),
		roomy().with("healthy, 10 times slower, and impatient clients",
			atLeast{useful: 99, light: 99}, func(s *scenario) {
				s.timeout = 1
				s.length = 20
				s.speed = func(_ int, t float64) float64 { return choose(t > 0, 0.1, 1) }
			}),
		// This looks like a slight overload, and only an experiment can tell them apart.
		roomy().with("the same, but it slows down over 5 s", atLeast{useful: 93, light: 93}, func(s *scenario) {
			s.timeout = 1
			s.length = 20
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
					worst.useful = min(worst.useful, r.useful)
					worst.light = min(worst.light, r.light)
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

// The scenarios are meaningful only if the upstream collapses without overload protection.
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
		// These fields describe the slow requests.
		rate    float64 // per second
		seconds float64
		sigma   float64
		callers int
	}{
		"a slow endpoint": {rate: 10, seconds: 5, sigma: 0.4, callers: 5000},
		"long polls":      {rate: 4, seconds: 20, sigma: 0.1, callers: 5000},
		"one attacker":    {rate: 20, seconds: 25, sigma: 0.01, callers: 1},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(testutil.CaseName(name, nodes), func(t *testing.T) {
				t.Parallel()

				s := roomy()
				s.nodes = nodes
				s.timeout = 1
				s.heavyTimeout = 30
				s.length = 120
				s.capacity = 100
				s.lights = 5000
				s.heavyNames = c.callers
				s.lightLoad = 0.4
				s.heavyWarmLoad = 0
				s.load = 0.4 + c.rate/100
				s.work = func(r *rand.Rand, isHeavy bool) float64 {
					return choose(isHeavy, lognormal(c.seconds, c.sigma), lognormal(0.03, 0.4))(r, isHeavy)
				}

				for seed := range max(*seeds, 10) {
					if r := simulate(s, seed+1); r.light < 100 || r.rejected > 0 {
						t.Errorf("seed %d: %.1f %% of the fast requests succeed, and %.1f %% of all are rejected",
							seed+1, r.light, r.rejected)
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
					s.nodes = nodes
					s.capacity = 2 * rate
					s.warm = 5
					s.length = 10
					s.timeout = 1
					s.isPaired = true
					s.speed = func(_ int, t float64) float64 { return choose(t > 0, 1/slowdown, 1) }

					unprotected := s
					unprotected.shadow = true

					for seed := range max(*seeds, 20) {
						got := simulate(s, seed+1)
						want := simulate(unprotected, seed+1)
						if got.timeouts > want.timeouts || got.rejected > 0 {
							t.Errorf("seed %d: got %+v, and %d timeouts without overload protection",
								seed+1, got, want.timeouts)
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
		s.nodes = nodes
		s.work = lognormal(0.2, 0.3)
		s.capacity = 40
		s.load = 2
		s.timeout = 30
		s.length = 180
		s.isHealthy = true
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
	s.warm = 5
	s.length = 20
	s.load = 0.8
	s.isHealthy = true

	for seed := range max(*seeds, 40) {
		if r := simulate(s, seed+1); r.timeouts > 0 || r.rejected > 0 {
			t.Errorf("seed %d: got %+v, want no failure", seed+1, r)
		}
	}
}

// All callers of a flood are idle, so they start without a permit while the alarm is unconfirmed.
func TestFloodFromManyCallersSparesHighPriority(t *testing.T) {
	s := api()
	s.warm = 5
	s.length = 20
	s.heavyNames = 1000
	s.lightPriority = High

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
		s.warm = 5
		s.length = 20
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
			s.nodes = nodes
			s.workers = 4
			s.capacity = 100
			s.warm = history
			s.lights = 5
			s.lightLoad = 0.1
			s.heavyWarmLoad = 0
			s.connections = 200
			s.heavyTimeout = 30

			for seed := range max(*seeds, 10) {
				if r := simulate(s, seed+1); r.light < 80 {
					t.Errorf("after %g s on %d nodes, seed %d: %.1f %% of the other callers' requests succeed",
						history, nodes, seed+1, r.light)
				}
			}
		}
	}
}
