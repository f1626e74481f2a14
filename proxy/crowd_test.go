package proxy

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The breaker must relieve a backend that fails its users, and must not let strangers cut off one that works. Either is
// easy to get at the cost of the other, so one table has both kinds of rows. go test -v prints the results.
func TestBreakerWithACrowd(t *testing.T) {
	t.Parallel()

	f := func(name string, s crowdScenario, checks ...crowdCheck) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			got := s.measure(t)
			t.Log(got)
			if got.sent == 0 {
				t.Fatal("the users have sent no requests")
			}
			for _, check := range checks {
				check(t, s, got)
			}
		})
	}

	// A backend that fails for everybody gets relief.
	f("503", crowdScenario{fault: responds503}, reachedAtMost(20), recoversWithin(10))
	f("500", crowdScenario{fault: responds500}, reachedAtMost(20), recoversWithin(10))
	f("hangs", crowdScenario{fault: hangs}, waitedAtMost(20), recoversWithin(10))
	f("backlog", crowdScenario{fault: stalls}, recoversWithin(10))
	f("503, only one node has traffic", crowdScenario{fault: responds503, idleNodes: 2}, reachedAtMost(30))
	f("500, backup", crowdScenario{fault: responds500, hasBackup: true}, servedAtLeast(85))
	f("503 except pings, backup", crowdScenario{fault: responds503, pings: 0.03, hasBackup: true}, servedAtLeast(85))
	f("hangs except pings, failure_ratio", crowdScenario{fault: hangs, hasMonitor: true, failureRatio: 0.5}, waitedAtMost(25))

	// A backend that serves some users keeps them.
	f("sheds two thirds", crowdScenario{fault: responds503, pings: 0.33}, servedAsWithoutBreaker)
	f("broken endpoint", crowdScenario{broken: 0.3}, servedAtLeast(100))
	f("broken endpoint, backup", crowdScenario{broken: 0.3, hasBackup: true}, servedAtLeast(100), staysOnPrimary)

	// Strangers cannot cut off a backend that works.
	for _, attack := range []string{"broken", "hang"} {
		for _, rate := range []float64{30, 2, 0.1} {
			name := fmt.Sprintf("3 strangers, %s, users at %g rps", attack, rate)
			f(name, crowdScenario{strangers: 3, attack: attack, rate: rate}, servedAtLeast(99))
		}
		for _, rate := range []float64{30, 2} {
			name := fmt.Sprintf("200 strangers, %s, users at %g rps", attack, rate)
			f(name, crowdScenario{strangers: 200, attack: attack, rate: rate}, servedAtLeast(99))
		}
	}
	f("3 strangers, backup, users at 2 rps",
		crowdScenario{strangers: 3, attack: "broken", rate: 2, hasBackup: true}, servedAtLeast(99))
	f("200 strangers, backup, users at 2 rps",
		crowdScenario{strangers: 200, attack: "broken", rate: 2, hasBackup: true}, servedAtLeast(99))
	f("200 strangers, backup", crowdScenario{strangers: 200, attack: "broken", hasBackup: true}, staysOnPrimary)
}

// crowdScenario is a row of the table. Users from 5,000 addresses request different URLs, through a round-robin load
// balancer and three nodes. Between faultStart and faultEnd, the backend has a fault, or strangers attack it.
type crowdScenario struct {
	fault  backendFault
	rate   float64 // the users' requests per second; 0: 30
	pings  float64 // the share of the users' requests that works despite the fault
	broken float64 // the share of the users' requests that goes to a broken endpoint

	strangers int    // the number of addresses, which together send strangerRate requests per second
	attack    string // the endpoint that strangers request

	idleNodes    int  // the number of nodes that the load balancer leaves out
	hasMonitor   bool // one address pings the backend through each node once a second
	hasBackup    bool
	failureRatio float64
	isBreakerOff bool
}

type backendFault int

const (
	noFault backendFault = iota
	responds500
	responds503
	hangs
	stalls // until stallEnd. Then the backend works off its backlog, including the requests that were abandoned.
)

const (
	faultStart = 10 * time.Second
	stallEnd   = faultStart + 15*time.Second
	faultEnd   = faultStart + time.Minute
	crowdEnd   = faultEnd + 15*time.Second

	crowdTimeout  = 3 * time.Second
	strangerRate  = 40
	stallCapacity = 33 // requests per second
)

// crowdResult counts the users' requests between faultStart and faultEnd, except for the broken endpoint.
type crowdResult struct {
	sent    int
	reached int // went to the primary backend
	waited  int // ran into the timeout
	served  int

	recovery time.Duration // from the end of the fault to the last request that was not served
}

func (r crowdResult) percent(count int) float64 { return 100 * float64(count) / float64(r.sent) }

func (r crowdResult) String() string {
	return fmt.Sprintf("reached %.1f %%, waited %.1f %%, served %.1f %%, recovered after %.1f s",
		r.percent(r.reached), r.percent(r.waited), r.percent(r.served), r.recovery.Seconds())
}

type crowdCheck func(t *testing.T, s crowdScenario, got crowdResult)

func reachedAtMost(percent float64) crowdCheck {
	return func(t *testing.T, _ crowdScenario, got crowdResult) {
		if got.percent(got.reached) > percent {
			t.Errorf("want at most %g %% of the requests to reach the backend", percent)
		}
	}
}

func waitedAtMost(percent float64) crowdCheck {
	return func(t *testing.T, _ crowdScenario, got crowdResult) {
		if got.percent(got.waited) > percent {
			t.Errorf("want at most %g %% of the users to wait for the timeout", percent)
		}
	}
}

func servedAtLeast(percent float64) crowdCheck {
	return func(t *testing.T, _ crowdScenario, got crowdResult) {
		if got.percent(got.served) < percent {
			t.Errorf("want at least %g %% of the users to be served", percent)
		}
	}
}

func recoversWithin(seconds float64) crowdCheck {
	return func(t *testing.T, _ crowdScenario, got crowdResult) {
		if got.recovery.Seconds() > seconds {
			t.Errorf("want all users to be served again after %g s", seconds)
		}
	}
}

func staysOnPrimary(t *testing.T, _ crowdScenario, got crowdResult) {
	if got.reached < got.sent {
		t.Error("want all requests to reach the primary backend")
	}
}

func servedAsWithoutBreaker(t *testing.T, s crowdScenario, got crowdResult) {
	s.isBreakerOff = true
	if want := s.measure(t); got.served < want.served {
		t.Errorf("want as many users to be served as with breaker: off, which has %s", want)
	}
}

// measure runs the scenario in virtual time, once for each seed. It adds up the counts, and keeps the slowest recovery.
func (s crowdScenario) measure(t *testing.T) crowdResult {
	var result crowdResult
	for seed := range testutil.Size[uint64](1, 5) {
		synctest.Test(t, func(t *testing.T) {
			c := &crowd{crowdScenario: s, t: t, start: time.Now(), result: &result}
			c.startNodes()

			c.running.Go(func() { c.sendUsers(rand.New(rand.NewPCG(seed, userNet))) })
			c.running.Go(func() { c.sendStrangers(rand.New(rand.NewPCG(seed, strangerNet))) })
			c.running.Go(c.sendPings)
			c.running.Wait()

			time.Sleep(time.Minute) // until the backend has finished the abandoned requests
		})
	}
	return result
}

// crowd is one run of a scenario.
type crowd struct {
	crowdScenario

	t       *testing.T
	start   time.Time
	routes  []*Forwarder // one for each node
	sent    atomic.Int64
	running sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	result     *crowdResult
	backlogEnd time.Duration // when a backend that stalls will have finished the requests that it has received
}

func (c *crowd) elapsed() time.Duration { return time.Since(c.start) }

func isDuringFault(at time.Duration) bool { return faultStart <= at && at < faultEnd }

func (c *crowd) startNodes() {
	backend := newMemoryBackend(c.respond)

	config := configFor(backend.url, func(config *UpstreamConfig) {
		config.TimeoutMS = int(crowdTimeout.Milliseconds())
		config.Breaker.FailureRatio = c.failureRatio
		config.Breaker.IsOff = c.isBreakerOff
		if c.hasBackup {
			config.Upstreams = []WeightedURL{{URL: config.URL}, {URL: "http://192.0.2.2", Backup: true}}
			config.URL = ""
		}
	})

	var nodes []*Proxy
	deliver := func(message []byte) {
		for _, node := range nodes {
			if err := node.Merge(message); err != nil {
				c.t.Error(err)
			}
		}
	}

	names := []string{"a", "b", "c"}
	for _, name := range names {
		node := newProxy(pool.Options{Dial: backend.dial, Self: name, Members: func() []string { return names }})
		c.t.Cleanup(func() { end(node) })
		node.SetBroadcast(func(message []byte) {
			time.AfterFunc(10*time.Millisecond, func() { deliver(message) })
		})

		nodes = append(nodes, node)
		c.routes = append(c.routes, node.Forwarder("", config))
	}
}

// respond is the handler of both the primary backend and the backup.
func (c *crowd) respond(_ int, head string) string {
	endpoint := strings.Split(head, "/")[1]
	switch endpoint {
	case "monitor":
		return ok
	case "broken":
		return status(500)
	case "hang":
		time.Sleep(2 * crowdTimeout)
		return ""
	}

	isAffected := field(head, "Host") == "192.0.2.1" && isDuringFault(c.elapsed())
	if isAffected {
		c.mu.Lock()
		c.result.reached++
		c.mu.Unlock()
	}

	time.Sleep(20 * time.Millisecond)
	if !isAffected || endpoint == "ping" {
		return ok
	}

	switch c.fault {
	case responds500:
		return status(500)
	case responds503:
		return status(503)
	case hangs:
		time.Sleep(2 * crowdTimeout)
		return ""
	case stalls:
		time.Sleep(c.joinBacklog())
	}
	return ok
}

// joinBacklog queues a request, and returns the time until it is done.
func (c *crowd) joinBacklog() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.backlogEnd = max(c.backlogEnd, c.elapsed(), stallEnd) + time.Second/stallCapacity
	return c.backlogEnd - c.elapsed()
}

func (c *crowd) sendUsers(random *rand.Rand) {
	users := clientsIn(userNet, 5000)
	for c.elapsed() < crowdEnd {
		user := users[random.IntN(len(users))]
		switch draw := random.Float64(); {
		case draw < c.broken:
			c.running.Go(func() { c.send(user, "broken") })
		case draw < c.broken+c.pings:
			c.running.Go(func() { c.sendAndCount(user, "ping") })
		default:
			c.running.Go(func() { c.sendAndCount(user, "items") })
		}

		time.Sleep(poissonGap(random, cmp.Or(c.rate, 30)))
	}
}

func (c *crowd) sendStrangers(random *rand.Rand) {
	strangers := clientsIn(strangerNet, c.strangers)
	time.Sleep(faultStart)
	for len(strangers) > 0 && c.elapsed() < faultEnd {
		stranger := strangers[random.IntN(len(strangers))]
		c.running.Go(func() { c.send(stranger, c.attack) })

		time.Sleep(poissonGap(random, strangerRate))
	}
}

func (c *crowd) sendPings() {
	for c.hasMonitor && c.elapsed() < crowdEnd {
		for _, route := range c.routes {
			c.forward(route, netip.MustParseAddr("10.0.0.1"), "/monitor/ping")
		}
		time.Sleep(time.Second)
	}
}

// poissonGap returns the time until the next request of independent clients.
func poissonGap(random *rand.Rand, perSecond float64) time.Duration {
	return time.Duration(random.ExpFloat64() / perSecond * float64(time.Second))
}

// send requests a new URL below an endpoint. Users and strangers share the round robin, as they do behind nginx, so a
// node can go without users for several seconds.
func (c *crowd) send(client netip.Addr, endpoint string) (isServed bool) {
	number := int(c.sent.Add(1))
	route := c.routes[number%(len(c.routes)-c.idleNodes)]
	return c.forward(route, client, fmt.Sprintf("/%s/%d", endpoint, number))
}

func (c *crowd) forward(route *Forwarder, client netip.Addr, path string) (isServed bool) {
	ex := newExchange(c.t, get(path))
	ex.Client.LimitAddr = client
	result, err := route.Forward(c.t.Context(), ex)
	return err == nil && result.Status == 200
}

func (c *crowd) sendAndCount(user netip.Addr, endpoint string) {
	sentAt := c.elapsed()
	isServed := c.send(user, endpoint)

	c.mu.Lock()
	defer c.mu.Unlock()

	healedAt := faultEnd
	if c.fault == stalls {
		healedAt = stallEnd
	}
	if !isServed {
		c.result.recovery = max(c.result.recovery, sentAt-healedAt)
	}

	if !isDuringFault(sentAt) {
		return
	}
	c.result.sent++
	if isServed {
		c.result.served++
	}
	if c.elapsed()-sentAt >= crowdTimeout {
		c.result.waited++
	}
}
