//go:build linux

package chaos

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// streamForever keeps a request in progress until its client disconnects.
func streamForever(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	fmt.Fprint(w, "data: 1\n\n")
	_ = http.NewResponseController(w).Flush()
	<-r.Context().Done()
}

// caller uses one limit.
type caller struct {
	name, kind string
	createdAt  time.Time
	streams    map[*machine][]io.Closer // responses that hold a permit
}

// newCaller returns a caller that has not used its limit yet. kind is "quota", "rate" or "permits".
func (c *cluster) newCaller(kind string) *caller {
	who := &caller{
		name:      fmt.Sprint(kind, "-", len(c.callers)),
		kind:      kind,
		createdAt: time.Now(),
		streams:   map[*machine][]io.Closer{},
	}
	c.callers = append(c.callers, who)
	return who
}

// isRetired reports whether time may have changed what the caller is entitled to. The checker has no clock, so it must
// not see such a caller: permits can expire after 15 seconds, and after 40 one node can grant the whole rate.
func (who *caller) isRetired() bool {
	lifetime, isLimited := map[string]time.Duration{"permits": 10 * time.Second, "rate": 30 * time.Second}[who.kind]
	return isLimited && time.Since(who.createdAt) > lifetime
}

// closeStreams ends the requests of retired callers, and all requests on a node that is about to stop.
func (c *cluster) closeStreams(stopping *machine) {
	for _, who := range c.callers {
		for m, streams := range who.streams {
			if m == stopping || who.isRetired() {
				for _, stream := range streams {
					stream.Close()
				}
				delete(who.streams, m)
			}
		}
	}
}

// decisions returns how many decisions each source has made on a node, or nil if the node does not answer.
func (c *cluster) decisions(m *machine) map[string]float64 {
	status, text := c.send("GET", m.admin+"/metrics", adminToken, "")
	if status != 200 {
		return nil
	}
	return harness.ParseMetrics(text).SumBy("gateway_limiter_decisions_total", "source")
}

// request sends one request of a caller, and lets the checker judge the decision.
func (c *cluster) request(m *machine, who *caller) decision {
	d := decision{node: m.name, caller: who.name, source: "unknown"}
	before := c.decisions(m)
	if before == nil {
		return d
	}
	response, err := c.client.Open(c.t.Context(), "GET", "http://"+m.addr+"/"+who.kind, "", "X-Caller", who.name)
	if err == nil {
		var problem struct{ Code string }
		if response.StatusCode == 200 && who.kind == "permits" {
			who.streams[m] = append(who.streams[m], response.Body)
		} else {
			_ = json.NewDecoder(response.Body).Decode(&problem) // only a rejection has one
			response.Body.Close()
		}
		d.result = map[int]string{200: "admitted", 429: problem.Code}[response.StatusCode]
		d.retry, _ = strconv.Atoi(response.Header.Get("Retry-After"))
	}
	if d.result != "" {
		for source, count := range c.decisions(m) {
			if count > before[source] { // the client is sequential, so only one has grown
				d.source = source
			}
		}
		if d.source == "unknown" {
			c.t.Fatalf("%q, but the metrics count no decision", d)
		}
	}
	if !who.isRetired() {
		fmt.Fprintln(c.history, time.Now().Format("15:04:05.000"), d)
		if violation := c.limits.decide(d); violation != "" {
			fmt.Fprintln(c.history, "  # violation:", violation)
			c.checker.violate("%q, but %s", d, violation)
		}
	}
	return d
}

// useLimits sends requests of random callers to random nodes for a while.
func (c *cluster) useLimits(duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		c.closeStreams(nil)
		kind := []string{"quota", "quota", "rate", "rate", "permits"}[rand.IntN(5)]
		active := slices.DeleteFunc(slices.Clone(c.callers), func(who *caller) bool {
			return who.kind != kind || who.isRetired()
		})
		if len(active) == 0 || rand.IntN(2*tokens) == 0 { // so most callers reach their limit
			active = append(active, c.newCaller(kind))
		}
		who := active[len(active)-1]
		if rand.IntN(4) == 0 {
			who = active[rand.IntN(len(active))]
		}
		if m := c.nodes[rand.IntN(len(c.nodes))]; m.process != nil && !m.paused {
			c.request(m, who)
		}
	}
}

// exhaust sends requests of a caller to each node until it rejects one. It gives up when no rule could allow more. The
// checker judges each decision, and an admitted request keeps its permit.
func (c *cluster) exhaust(who *caller, nodes ...*machine) {
	for _, m := range nodes {
		for range 2 * tokens {
			if c.request(m, who).result != "admitted" {
				break
			}
		}
	}
}

// awaitRedis waits until Redis decides for the nodes.
func (c *cluster) awaitRedis(nodes ...*machine) {
	for _, m := range nodes {
		c.await("Redis decides for "+m.name, func() bool {
			return c.request(m, c.newCaller("quota")).source == "redis"
		})
	}
}

// Limits hold while Redis is down, after it is back, and after it has lost its data. The checker judges each request by
// rules 6 to 10 in doc.go. A used-up quota was once available again in each outage, and a caller whose
// share was used up had to wait for the next day.
func TestLimitsThroughAnOutageAndALossOfData(t *testing.T) {
	c := startCluster(t, appendOnly)
	g1 := c.nodes[0]
	g2 := c.nodes[1]
	c.awaitRedis(c.nodes...)

	// Before the outage, two callers reach their limits, and two have only begun.
	usedUp := c.newCaller("quota")
	begun := c.newCaller("quota")
	rate := c.newCaller("rate")
	parallel := c.newCaller("permits")
	c.exhaust(parallel, g1, g2)
	c.request(g2, usedUp) // g2 does not learn that the rest is used
	c.exhaust(usedUp, g1)
	c.request(g1, begun)
	c.request(g1, rate)

	// Without Redis, each node may admit only its share: 2 of the 6 permits, a third of what it knows to be left of a
	// quota, and of the rate its lease and a third of what else is left.
	c.stop(syscall.SIGKILL, c.redis)
	for _, who := range []*caller{parallel, usedUp, begun, rate} {
		c.exhaust(who, c.nodes...)
	}

	// Redis is back with its data, and what the nodes have admitted alone counts too. One more caller uses up its
	// quota, and the nodes see that.
	known := c.newCaller("quota")
	c.start(c.redis)
	c.awaitRedis(c.nodes...)
	for _, who := range []*caller{usedUp, begun, rate, known} {
		c.exhaust(who, c.nodes...)
	}

	// Redis loses its data, but the nodes remember that this quota is used up, and must not admit it again.
	c.loseDisk(c.redis)
	c.start(c.redis)
	c.awaitRedis(g1, g2)
	c.exhaust(known, g1, g2)
}
