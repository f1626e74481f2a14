package cache_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testCluster has gateways whose messages arrive only when the test delivers them.
type testCluster struct {
	t       *testing.T
	network replicatedtest.Cluster
	joined  int
}

type testNode struct {
	*gateway
	cluster *testCluster
	shared  *replicated.Group

	mu   sync.Mutex
	sent [][]byte // invalidations
}

// withCluster runs a test with two nodes and a fake clock.
func withCluster(t *testing.T, test func(t *testing.T, c *testCluster, a, b *testNode)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{t: t}
		test(t, c, c.join(0), c.join(0))
	})
}

// join starts a node, named a, b and so on, whose clock is ahead by skew.
func (c *testCluster) join(skew time.Duration) *testNode {
	name := string(rune('a' + c.joined))
	c.joined++
	n := &testNode{gateway: newGateway(1<<20, tagged), cluster: c}
	n.shared = c.network.Add(func() time.Time { return time.Now().Add(skew) })
	n.cache = cache.New(cache.Options{
		MaxBytes:      1 << 20,
		Self:          name,
		Shared:        n.shared,
		IsClientError: func(error) bool { return false },
	})
	n.cache.SetBroadcast(func(message []byte) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.sent = append(n.sent, message)
	})
	c.t.Cleanup(n.cache.Close)
	return n
}

// pass advances the clock and runs the timers that are due.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// store requests paths, strictly after all earlier events and before all later ones.
func (n *testNode) store(paths ...string) {
	pass(10 * time.Millisecond)
	for _, path := range paths {
		_, _, _ = send(n.cluster.t, n.gateway, "GET "+path)
	}
	pass(10 * time.Millisecond)
}

// want checks which of /items/1 to /items/3 are hits, such as "1 3", once the node has stopped waiting for messages.
func (n *testNode) want(items string) {
	n.cluster.t.Helper()
	pass(5 * time.Second)
	got := slices.DeleteFunc([]string{"1", "2", "3"}, func(item string) bool {
		return !isStored(n.cluster.t, n.gateway, "/items/"+item)
	})
	if strings.Join(got, " ") != items {
		n.cluster.t.Errorf("the items %q are hits, want %q", got, items)
	}
}

func (n *testNode) purge(p cache.Purge) replicated.Change {
	n.cluster.t.Helper()
	_, change, err := n.cache.Purge(p)
	if err != nil {
		n.cluster.t.Fatal(err)
	}
	return change
}

// takeSent returns the invalidations that the node has sent since the last call.
func (n *testNode) takeSent() (sent [][]byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	sent, n.sent = n.sent, nil
	return sent
}

// post changes a path, and returns the message about it.
func (n *testNode) post(path string) []byte {
	_, _, _ = send(n.cluster.t, n.gateway, "POST "+path)
	pass(100 * time.Millisecond)
	return n.takeSent()[0]
}

func (n *testNode) receive(messages ...[]byte) {
	n.cluster.t.Helper()
	for _, message := range messages {
		if err := n.cache.Merge(message); err != nil {
			n.cluster.t.Fatal(err)
		}
	}
}

// syncFrom runs anti-entropy in one direction.
func (n *testNode) syncFrom(other *testNode) {
	n.cluster.t.Helper()
	state, err := other.cache.MarshalBinary()
	if err != nil {
		n.cluster.t.Fatal(err)
	}
	n.receive(state)
	n.cluster.network.Pull(other.shared, n.shared)
}

func TestPurgeOnAllNodes(t *testing.T) {
	t.Parallel()
	for _, isLost := range []bool{false, true} {
		t.Run(fmt.Sprint("message lost ", isLost), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster, a, b *testNode) {
				b.store("/items/1", "/items/2", "/items/3")
				a.shared.Publish(a.purge(cache.Purge{Tags: []string{"z", "3", "1"}}))
				if isLost {
					c.network.Drop()
					b.want("1 2 3")
					b.syncFrom(a)
				}
				c.network.Deliver()
				b.want("2")
				b.store("/items/1")
				b.syncFrom(a)
				a.syncFrom(b)
				b.syncFrom(a)
				b.want("1 2")
				if got := [2]int{a.cache.Stats().Purges, b.cache.Stats().Purges}; got != [2]int{1, 1} {
					t.Errorf("the nodes count %v purges, want one each", got)
				}
			})
		})
	}
}

// Every node knows which node received the purge from the operator.
func TestPurgesNameTheirNode(t *testing.T) {
	t.Parallel()
	withCluster(t, func(t *testing.T, c *testCluster, a, b *testNode) {
		for _, p := range []cache.Purge{{Path: "/items/*"}, {Tag: "item-42"}, {All: true}} {
			a.shared.Publish(a.purge(p))
		}
		c.network.Deliver()
		var got []string
		for _, p := range b.cache.Purges() {
			got = append(got, p.By+": "+p.String())
		}
		if want := "a: /items/*, a: tag item-42, a: everything"; strings.Join(got, ", ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// The purge comes through a node that has started after it, and has not applied it.
func TestPurgeArrivesAfterALongSplit(t *testing.T) {
	t.Parallel()
	for _, split := range []time.Duration{6 * time.Minute, 20 * time.Hour, 72 * time.Hour} {
		t.Run(split.String(), func(t *testing.T) {
			withCluster(t, func(_ *testing.T, c *testCluster, a, b *testNode) {
				a.purge(cache.Purge{Path: "/items/1"})
				pass(split)
				b.store("/items/1", "/items/2")
				young := c.join(0)
				young.syncFrom(a)
				b.syncFrom(young)
				b.want("2")
			})
		})
	}
}

func TestStartingNodeSkipsEarlierPurges(t *testing.T) {
	t.Parallel()
	withCluster(t, func(t *testing.T, c *testCluster, a, _ *testNode) {
		for range 300 {
			a.purge(cache.Purge{All: true})
		}
		pass(time.Second)
		young := c.join(0)
		young.store("/items/1", "/items/2")
		young.syncFrom(a)
		young.want("1 2")
		if stats, listed := young.cache.Stats(), young.cache.Purges(); stats.Purges != 0 || len(listed) != 0 {
			t.Errorf("the node counts %d purges and lists %d, want none", stats.Purges, len(listed))
		}
		a.shared.Publish(a.purge(cache.Purge{Tag: "1"}))
		c.network.Deliver()
		young.want("2")
	})
}

// By the receiver's clock, the purge happened before the receiver started.
func TestPurgeFromANodeWithAWrongClock(t *testing.T) {
	t.Parallel()
	withCluster(t, func(_ *testing.T, c *testCluster, _, b *testNode) {
		behind := c.join(-time.Hour)
		b.store("/items/1")
		behind.purge(cache.Purge{Tag: "1"})
		b.syncFrom(behind)
		b.want("")
	})
}

func TestNodeThatHasMissedAnEvictedPurgeFlushesItsCache(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name               string
		purgesOfA, ownOnes int // after the purge of item 1
		want               string
	}{
		{name: "all purges are kept", purgesOfA: 255, want: "2 3"},
		{name: "later purges of the sender evict it", purgesOfA: 1000, want: "3"},
		{name: "purges on the other side of the split evict it", ownOnes: 256, want: "3"},
	} {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, func(_ *testing.T, _ *testCluster, a, b *testNode) {
				b.store("/items/1", "/items/2")
				a.purge(cache.Purge{Tag: "1"})
				pass(time.Second)
				for node, count := range map[*testNode]int{a: test.purgesOfA, b: test.ownOnes} {
					for i := range count {
						node.purge(cache.Purge{Tag: fmt.Sprint("other", i)})
					}
				}
				b.syncFrom(a)
				b.store("/items/3")
				b.want(test.want)
				b.store("/items/1", "/items/2")
				b.syncFrom(a)
				b.want("1 2 3")
			})
		})
	}
}

// After a POST, the other nodes remove the response as well. They get at most ten messages a second.
func TestInvalidationOnAllNodes(t *testing.T) {
	t.Parallel()
	withCluster(t, func(t *testing.T, _ *testCluster, a, b *testNode) {
		b.store("/items/1", "/items/2")
		for i := range 1000 {
			_, _, _ = send(t, a.gateway, fmt.Sprintf("POST /items/%d", i%2*2)) // not item 1
			time.Sleep(time.Millisecond)
		}
		pass(time.Second)
		messages := a.takeSent()
		if len(messages) > 11 {
			t.Errorf("%d messages in a second", len(messages))
		}
		b.receive(messages...)
		b.want("1")
	})
}

// A response that was stored after the change must stay.
func TestRepeatedInvalidationIsAppliedOnce(t *testing.T) {
	t.Parallel()
	withCluster(t, func(_ *testing.T, _ *testCluster, a, b *testNode) {
		b.store("/items/1")
		for range 2 {
			message := a.post("/items/1")
			b.receive(message)
			b.want("")
			b.store("/items/1")
			b.receive(message)
			b.want("1")
		}
	})
}

func TestBurstOfInvalidations(t *testing.T) {
	t.Parallel()
	withCluster(t, func(t *testing.T, _ *testCluster, a, b *testNode) {
		for i := range 200 {
			b.store(fmt.Sprint("/burst/", i*25))
		}
		b.store("/items/1")
		before := b.cache.Stats().URLs
		for i := range 5009 {
			_, _, _ = send(t, a.gateway, fmt.Sprint("PUT /burst/", i))
		}
		b.receive(a.post("/items/1"))

		left := b.cache.Stats().URLs
		dropped := a.cache.Stats().DroppedInvalidations
		if before != 201 || left != 1 || dropped != 10 {
			t.Errorf("%d of %d responses are left, and %d invalidations are dropped; want 1 of 201, and 10",
				left, before, dropped)
		}
		b.want("")
	})
}

// Item 1 has changed and item 2 has not, but node b cannot know which. It stores item 3 after the change.
func TestLostInvalidationMarksResponsesAsStale(t *testing.T) {
	t.Parallel()
	for name, reveal := range map[string]func(c *testCluster, a, b *testNode){
		"by the next message": func(_ *testCluster, a, b *testNode) {
			b.receive(a.post("/other"))
			b.store("/items/3")
		},
		"by the owner, after the sender has failed": func(_ *testCluster, _, b *testNode) {
			b.cache.MarkStale()
			b.store("/items/3")
		},
		"by anti-entropy after a split": func(_ *testCluster, a, b *testNode) {
			b.store("/items/3")
			pass(time.Hour)
			b.syncFrom(a)
		},
		"through a node that has started later": func(c *testCluster, a, b *testNode) {
			b.store("/items/3")
			young := c.join(time.Hour)
			young.syncFrom(a)
			pass(time.Hour)
			b.syncFrom(young)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(_ *testing.T, c *testCluster, a, b *testNode) {
				b.store("/items/1", "/items/2")
				a.post("/items/1")
				reveal(c, a, b)
				b.want("3")
				b.store("/items/1", "/items/2")
				b.syncFrom(a)
				b.receive(a.post("/other"))
				b.want("1 2 3")
			})
		})
	}
}

func TestOrdinaryOperationMarksNothingAsStale(t *testing.T) {
	t.Parallel()
	for name, operate := range map[string]func(c *testCluster, a, b *testNode){
		"messages are reordered": func(_ *testCluster, a, b *testNode) {
			first := a.post("/a")
			second := a.post("/b")
			third := a.post("/c")
			b.receive(third, first)
			pass(time.Second)
			b.receive(second)
		},
		"anti-entropy overtakes a message": func(_ *testCluster, a, b *testNode) {
			message := a.post("/a")
			b.syncFrom(a)
			pass(time.Second)
			b.receive(message)
		},
		"a node joins": func(c *testCluster, a, b *testNode) {
			b.receive(a.post("/a"), a.post("/b"))
			young := c.join(0)
			young.store("/items/1")
			young.syncFrom(b)
			b.syncFrom(young)
			message := a.post("/c")
			young.receive(message)
			b.receive(message, young.post("/d"))
			young.want("1")
		},
		"a node leaves with a queued invalidation": func(c *testCluster, a, b *testNode) {
			b.store("/items/2")
			_, _, _ = send(c.t, a.gateway, "POST /items/2")
			a.cache.Close()
			b.receive(a.takeSent()...)
			b.syncFrom(a)
		},
		"a sender is idle for days": func(_ *testCluster, a, b *testNode) {
			b.receive(a.post("/a"))
			for range 72 {
				pass(time.Hour)
				a.syncFrom(b)
				b.syncFrom(a)
			}
			b.store("/items/1")
			b.receive(a.post("/b"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(_ *testing.T, c *testCluster, a, b *testNode) {
				b.store("/items/1")
				operate(c, a, b)
				b.want("1")
			})
		})
	}
}

func TestResponseThatIsMarkedAsStale(t *testing.T) {
	t.Parallel()
	for directives, servesOnError := range map[string]bool{
		"stale-while-revalidate=600, stale-if-error=600": true,
		"stale-while-revalidate=600":                     false,
		"must-revalidate":                                false,
	} {
		t.Run(testutil.CaseName(directives), func(t *testing.T) {
			withCluster(t, func(t *testing.T, _ *testCluster, a, b *testNode) {
				var failure error
				revalidations := 0
				b.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", "max-age=3600, "+directives)
					resp.Header.Set("Etag", `"1"`)
					if failure == nil && string(r.Header.Peek("If-None-Match")) == `"1"` {
						revalidations++
						resp.SetStatusCode(fasthttp.StatusNotModified)
					}
					return failure
				}
				b.store("/items/1", "/items/2")
				a.post("/other")
				b.syncFrom(a)
				b.want("")
				if outcome, _, _ := send(t, b.gateway, "GET /items/1"); outcome != cache.Miss || revalidations != 1 {
					t.Errorf("%s: got %s after %d revalidations, want a miss after one",
						directives, outcome, revalidations)
				}
				b.want("1")
				failure = errors.New("connection refused")
				if outcome, _, _ := send(t, b.gateway, "GET /items/2"); (outcome == cache.Stale) != servesOnError {
					t.Errorf("%s: got %s while the upstream fails", directives, outcome)
				}
			})
		})
	}
}

// The response arrives before or after the node has noticed the loss, but is older than the change in both cases.
func TestLossDuringARequest(t *testing.T) {
	t.Parallel()
	for _, latency := range []time.Duration{time.Second, 10 * time.Second} {
		for name, change := range map[string]func(*testNode){
			"POST":  func(n *testNode) { n.post("/items/1") },
			"purge": func(n *testNode) { n.purge(cache.Purge{Tag: "1"}) },
		} {
			t.Run(testutil.CaseName(name, latency), func(t *testing.T) {
				withCluster(t, func(_ *testing.T, _ *testCluster, a, b *testNode) {
					b.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
						time.Sleep(latency)
						return tagged(r, resp)
					}
					time.AfterFunc(500*time.Millisecond, func() {
						change(a)
						state, _ := a.cache.MarshalBinary()
						b.receive(state)
					})
					b.store("/items/1")
					b.want("")
				})
			})
		}
	}
}

func FuzzMerge(f *testing.F) {
	f.Add([]byte("\x01\x01\x07\x02\x100123456789abcdef"))
	f.Add([]byte("\x01\x02\x03\x07\x02\x01\x03\x08\x01\x00"))
	f.Add([]byte("\x01\x01\x07\x02\x0101"))
	f.Fuzz(func(t *testing.T, message []byte) {
		withCluster(t, func(_ *testing.T, _ *testCluster, a, b *testNode) {
			if a.cache.Merge(message) == nil {
				pass(time.Minute)
				b.syncFrom(a)
			}
		})
	})
}
