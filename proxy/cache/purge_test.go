package cache_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// tagged is an upstream whose responses have the tags "items" and the name of the item.
func tagged(r *fasthttp.Request, resp *fasthttp.Response) error {
	resp.Header.Set("Cache-Control", "max-age=86400")
	resp.Header.Set("Surrogate-Key", "items "+strings.TrimPrefix(string(r.URI().Path()), "/items/"))
	return nil
}

func isStored(t *testing.T, g *gateway, path string) bool {
	t.Helper()
	outcome, _, _ := send(t, g, "GET "+path+"\nCache-Control: only-if-cached")
	return outcome == cache.Hit
}

func TestPurge(t *testing.T) {
	t.Parallel()
	paths := []string{"/items/1", "/items/1/parts?a=b", "/items/2", "/items", "/itemsx"}
	for _, test := range []struct {
		purge cache.Purge
		kept  string
		err   bool
	}{
		{purge: cache.Purge{All: true}, kept: ""},
		{purge: cache.Purge{Path: "/items/1"}, kept: "/items/1/parts?a=b /items/2 /items /itemsx"},
		{purge: cache.Purge{Path: "/items/1/parts"}, kept: "/items/1 /items/2 /items /itemsx"},
		{purge: cache.Purge{Path: "/items/*"}, kept: "/itemsx"},
		{purge: cache.Purge{Path: "/*"}, kept: ""},
		{purge: cache.Purge{Tag: "2"}, kept: "/items/1 /items/1/parts?a=b /items /itemsx"},
		{purge: cache.Purge{Tag: "items"}, kept: ""},
		{purge: cache.Purge{}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "/items*"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "items"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "/items", Tag: "2"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Tag: strings.Repeat("a", 4097)}, kept: strings.Join(paths, " "), err: true},
	} {
		g := newGateway(1<<20, tagged)
		for _, path := range paths {
			_, _, _ = send(t, g, "GET "+path)
		}
		removed, err := g.cache.Purge(test.purge)
		var kept []string
		for _, path := range paths {
			if isStored(t, g, path) {
				kept = append(kept, path)
			}
		}
		if strings.Join(kept, " ") != test.kept || removed != len(paths)-len(kept) || (err != nil) != test.err {
			t.Errorf("%+v: removed %d, kept %q, error %v; want %q", test.purge, removed, kept, err, test.kept)
		}
		g.cache.Close()
	}
}

// connectNodes returns gateways that share their purges. lost drops the messages.
func connectNodes(n int, lost bool) []*gateway {
	nodes := make([]*gateway, n)
	for i := range nodes {
		nodes[i] = newGateway(1<<20, tagged)
	}
	for i := range nodes {
		nodes[i].cache.SetBroadcast(func(message []byte) {
			for j := range nodes {
				if j != i && !lost {
					_ = nodes[j].cache.Merge(message)
				}
			}
		})
	}
	return nodes
}

func pushPull(t *testing.T, from, to *gateway) {
	t.Helper()
	state, err := from.cache.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	if err := to.cache.Merge(state); err != nil {
		t.Fatal(err)
	}
}

func TestPurgeOnAllNodes(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			nodes := connectNodes(2, lost)
			a, b := nodes[0], nodes[1]
			for _, path := range []string{"/items/1", "/items/2"} {
				_, _, _ = send(t, b, "GET "+path)
			}
			if _, err := a.cache.Purge(cache.Purge{Tag: "1"}); err != nil {
				t.Fatal(err)
			}
			if isStored(t, b, "/items/1") != lost {
				t.Errorf("message lost: %t, and the other node still has the response: %t", lost, !lost)
			}
			time.Sleep(15 * time.Second)
			pushPull(t, a, b)
			if isStored(t, b, "/items/1") || !isStored(t, b, "/items/2") {
				t.Error("after anti-entropy, the other node has other responses than it should")
			}
			time.Sleep(time.Millisecond)
			_, _, _ = send(t, b, "GET /items/1")
			pushPull(t, a, b)
			pushPull(t, b, a)
			pushPull(t, a, b)
			if !isStored(t, b, "/items/1") {
				t.Error("a purge that was applied before has removed a newer response")
			}
			for _, g := range nodes {
				g.cache.Close()
			}
		})
	}
}

// Each node knows which one an operator has asked.
func TestPurgesNameTheirNode(t *testing.T) {
	t.Parallel()
	a, b := cache.New(cache.Options{MaxBytes: 1 << 20, Self: "a"}), cache.New(cache.Options{MaxBytes: 1 << 20, Self: "b"})
	a.SetBroadcast(func(message []byte) { _ = b.Merge(message) })
	for _, p := range []cache.Purge{{Path: "/items/*"}, {Tag: "item-42"}, {All: true}} {
		if _, err := a.Purge(p); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	for _, p := range b.Purges() {
		got = append(got, p.By+": "+p.String())
	}
	if want := "a: /items/*, a: tag item-42, a: everything"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The others repeat a purge for five minutes. So after a longer time alone, a node cannot know what it has missed.
func TestNodeThatWasIsolatedFlushesItsCache(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(3, true)
		a, b, alone := nodes[0], nodes[1], nodes[2]
		_, _, _ = send(t, alone, "GET /items/1")
		for _, pause := range []time.Duration{4 * time.Minute, 4 * time.Minute, 6 * time.Minute} {
			time.Sleep(pause)
			pushPull(t, a, b)
			time.Sleep(time.Millisecond)
			_, _, _ = send(t, b, "GET /items/1")
			pushPull(t, b, alone)
			if wants := pause < 5*time.Minute; isStored(t, alone, "/items/1") != wants {
				t.Errorf("after %s alone, the node has its responses: %t, want %t", pause, !wants, wants)
			}
			pushPull(t, alone, b)
			if !isStored(t, b, "/items/1") {
				t.Errorf("after %s, the node that was alone has removed the responses of another one", pause)
			}
		}
		for _, g := range nodes {
			g.cache.Close()
		}
	})
}

// Many purges become one of everything, so that the nodes send each other little.
func TestManyPurges(t *testing.T) {
	t.Parallel()
	nodes := connectNodes(2, true)
	a, b := nodes[0], nodes[1]
	_, _, _ = send(t, b, "GET /items/1")
	for i := range 1000 {
		_, _ = a.cache.Purge(cache.Purge{Tag: fmt.Sprint("other", i)})
	}
	if state, _ := a.cache.MarshalBinary(); len(state) > 64<<10 {
		t.Errorf("the shared state has %d bytes", len(state))
	}
	pushPull(t, a, b)
	if isStored(t, b, "/items/1") {
		t.Error("the other node has missed purges, but keeps its responses")
	}
	a.cache.Close()
	b.cache.Close()
}

// The response may be older than the purge, although it arrives later. Who asks after the purge does not get it either.
func TestPurgeDuringARequest(t *testing.T) {
	t.Parallel()
	for _, purge := range []func(*gateway){
		func(g *gateway) { _, _ = g.cache.Purge(cache.Purge{Path: "/*"}) },
		func(g *gateway) { _, _ = g.cache.Purge(cache.Purge{Tag: "a"}) },
		func(g *gateway) {
			var r fasthttp.Request
			r.Header.SetMethod("DELETE")
			r.SetRequestURI("http://shop.example/")
			_, _ = g.respond(context.Background(), &r, &fasthttp.Response{})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var version atomic.Int32
			g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
				if r.Header.IsDelete() {
					return nil
				}
				n := version.Add(1)
				resp.SetBodyString(fmt.Sprint(n))
				time.Sleep(max(1, 3-time.Duration(n)) * time.Second) // the old response arrives last
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.Header.Set("Cache-Tag", "a")
				return nil
			})
			defer g.cache.Close()
			before := connect(g)
			time.Sleep(time.Millisecond)
			purge(g)
			time.Sleep(time.Millisecond)
			after := connect(g)
			<-before.done
			if <-after.done; after.took != time.Second {
				t.Errorf("who asks after the purge has waited %s for the old response", after.took)
			}
			last := connect(g)
			<-last.done
			if got := string(before.response.Body()) + string(after.response.Body()) + string(last.response.Body()); got != "122" {
				t.Errorf("clients before, after and long after the purge got the versions %s, want 122", got)
			}
		})
	}
}

// After a POST, the other nodes remove the response as well. They get at most ten messages a second.
func TestInvalidationOnAllNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(2, false)
		a, b := nodes[0], nodes[1]
		var messages atomic.Int32
		a.cache.SetBroadcast(func(message []byte) {
			messages.Add(1)
			if err := b.cache.Merge(message); err != nil {
				t.Error(err)
			}
		})
		_, _, _ = send(t, b, "GET /items/1")
		_, _, _ = send(t, b, "GET /items/2")
		for i := range 1000 {
			_, _, _ = send(t, a, fmt.Sprintf("POST /items/%d", i%2*2)) // not item 1
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		if isStored(t, b, "/items/2") || !isStored(t, b, "/items/1") || messages.Load() > 11 {
			t.Errorf("after %d messages, the other node has item 1: %t, and item 2: %t", messages.Load(), isStored(t, b, "/items/1"), isStored(t, b, "/items/2"))
		}
		a.cache.Close()
		b.cache.Close()
	})
}

// Gossip repeats each message. A response that was stored after the change must stay.
func TestRepeatedInvalidationIsAppliedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(2, false)
		a, b := nodes[0], nodes[1]
		messages := make(chan []byte, 1)
		a.cache.SetBroadcast(func(message []byte) { messages <- message })
		isStoredAfter := func(message []byte) bool {
			_, _, _ = send(t, b, "GET /items/1")
			if err := b.cache.Merge(message); err != nil {
				t.Error(err)
			}
			return isStored(t, b, "/items/1")
		}
		for change := range 2 {
			_, _, _ = send(t, a, "POST /items/1")
			message := <-messages
			if isStoredAfter(message) {
				t.Errorf("change %d: the old response is still stored", change)
			}
			if !isStoredAfter(message) {
				t.Errorf("change %d: the repeated message removes the new response", change)
			}
		}
		a.cache.Close()
		b.cache.Close()
	})
}

func FuzzMerge(f *testing.F) {
	f.Add([]byte(`{"purges":[{"id":"a","path":"/*"}],"changed":["00112233445566778899aabbccddeeff"]}`))
	f.Add([]byte(`{"purges":[{"id":"","all":true}],"changed":["0"]}`))
	f.Fuzz(func(t *testing.T, message []byte) {
		g := newGateway(1<<20, tagged)
		defer g.cache.Close()
		if g.cache.Merge(message) != nil {
			return
		}
		state, err := g.cache.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		if err := g.cache.Merge(state); err != nil {
			t.Errorf("cannot merge its own state %q: %v", state, err)
		}
	})
}

// Otherwise, a purge would travel from each new node to the next one, and back to those that have forgotten it.
func TestPurgeIsGossipedForFiveMinutesInAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(3, true)
		if _, err := nodes[0].cache.Purge(cache.Purge{All: true}); err != nil {
			t.Fatal(err)
		}
		for i, want := range []int{1, 0} {
			time.Sleep(4 * time.Minute)
			pushPull(t, nodes[i], nodes[i+1])
			if got := nodes[i+1].cache.Stats().Purges; got != want {
				t.Errorf("after %d minutes, a new node has applied %d purges, want %d", 4*(i+1), got, want)
			}
		}
	})
}

// Two nodes still hear from each other, so neither is alone. They learn of the purge from a node that has started after
// it.
func TestNodesThatWereCutOffTogetherLearnOfAPurge(t *testing.T) {
	t.Parallel()
	for _, minutes := range []int{6, 60} {
		synctest.Test(t, func(t *testing.T) {
			nodes := connectNodes(4, true)
			a, b, c, d := nodes[0], nodes[1], nodes[2], nodes[3]
			time.Sleep(time.Second)
			_, _ = a.cache.Purge(cache.Purge{Path: "/items/1"})
			for range minutes {
				time.Sleep(time.Minute)
				for _, pair := range [][2]*gateway{{a, b}, {b, a}, {c, d}, {d, c}} {
					pushPull(t, pair[0], pair[1])
				}
			}
			_, _ = a.cache.Purge(cache.Purge{Path: "/other"})
			young := newGateway(1<<20, tagged)
			nodes = append(nodes, young)
			for _, g := range nodes {
				_, _, _ = send(t, g, "GET /items/1")
				defer g.cache.Close()
			}
			for _, pair := range [][2]*gateway{{a, young}, {young, c}, {c, d}, {d, a}, {d, b}, {d, young}} {
				pushPull(t, pair[0], pair[1])
			}
			for i, g := range nodes {
				if want := g != c && g != d; isStored(t, g, "/items/1") != want {
					t.Errorf("after %d minutes, node %d has the response: %t, want %t", minutes, i, !want, want)
				}
			}
		})
	}
}

func TestRevalidatedResponseKeepsItsTags(t *testing.T) {
	t.Parallel()
	g := obedient(`no-cache|Etag: "a"|Surrogate-Key: shop item-42`)
	defer g.cache.Close()
	_, _, _ = send(t, g, "GET")
	_, _, _ = send(t, g, "GET\nRespond: 304 Not Modified|Surrogate-Key: shop")
	if removed, _ := g.cache.Purge(cache.Purge{Tag: "item-42"}); removed != 1 {
		t.Errorf("the purge has removed %d URLs, want 1", removed)
	}
}

// A node only remembers a number of IDs, but others still send that of the latest old purge.
func TestOldPurgeIsNotAppliedAgainAfterManyOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(2, false)
		a, b := nodes[0], nodes[1]
		time.Sleep(time.Second)
		_, _ = a.cache.Purge(cache.Purge{Path: "/old"})
		time.Sleep(11 * time.Minute)
		for i := range 1400 {
			_, _ = a.cache.Purge(cache.Purge{Tag: fmt.Sprint(i)})
		}
		time.Sleep(time.Second)
		pushPull(t, a, b)
		for _, p := range b.cache.Purges() {
			if p.AgeS > 600 {
				t.Errorf("the purge of %d s ago was applied again", p.AgeS)
			}
		}
	})
}

func TestPurgeOfManyTags(t *testing.T) {
	t.Parallel()
	nodes := connectNodes(2, false)
	for _, g := range nodes {
		defer g.cache.Close()
		g.forward = obedient("").forward
		for _, tag := range []string{"a", "b", "c"} {
			_, _, _ = send(t, g, "GET /"+tag+"\nRespond: 200 OK|Cache-Control: max-age=60|Cache-Tag: all "+tag)
		}
	}
	if removed, err := nodes[0].cache.Purge(cache.Purge{Tags: []string{"z", "c", "a"}}); removed != 2 || err != nil {
		t.Errorf("removed %d with the error %v, want 2", removed, err)
	}
	if stats := nodes[1].cache.Stats(); stats.URLs != 1 || stats.Purges != 1 || !isStored(t, nodes[1], "/b") {
		t.Errorf("the other node has %+v, want only /b after one purge", stats)
	}
}

func TestBurstOfInvalidations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := connectNodes(2, false)
		a, b := nodes[0], nodes[1]
		defer a.cache.Close()
		defer b.cache.Close()
		for i := range 200 {
			_, _, _ = send(t, b, fmt.Sprint("GET /items/", i*25))
		}
		before := b.cache.Stats().URLs
		for i := range 5010 {
			_, _, _ = send(t, a, fmt.Sprint("PUT /items/", i))
		}
		time.Sleep(time.Second)
		if left, dropped := b.cache.Stats().URLs, a.cache.Stats().DroppedInvalidations; before != 200 || left != 0 || dropped != 10 {
			t.Errorf("the other node has %d of %d old responses, and %d invalidations are counted as dropped; want 0 of 200, and 10", left, before, dropped)
		}
	})
}
