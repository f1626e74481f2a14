package dashboard

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
)

// fakeCluster connects members in memory. Each message takes a millisecond.
type fakeCluster struct {
	mu      sync.Mutex // guards the fields below
	members map[string]*fakePeer
	sent    int // messages
}

type fakePeer struct {
	cluster  *fakeCluster
	name     string
	silent   bool // it receives nothing, like a node that hangs
	statuses *statuses
}

func (p *fakePeer) Name() string { return p.name }

func (p *fakePeer) Members() []cluster.Member {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	var out []cluster.Member
	for _, name := range slices.Sorted(maps.Keys(p.cluster.members)) {
		out = append(out, cluster.Member{Name: name, Self: name == p.name})
	}
	return out
}

func (p *fakePeer) Handle(string, func([]byte) error) func([]byte) { return nil }

func (p *fakePeer) Send(members []string, _ string, message []byte) {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	p.cluster.sent += len(members)
	for _, name := range members {
		if to := p.cluster.members[name]; to != nil && !to.silent {
			time.AfterFunc(time.Millisecond, func() { _ = to.statuses.receive(message) })
		}
	}
}

// start adds a member that publishes its status each second.
func (c *fakeCluster) start(t *testing.T, name string, requests uint64) *fakePeer {
	p := &fakePeer{cluster: c, name: name}
	p.statuses = newStatuses(p, time.Now)
	c.mu.Lock()
	c.members[name] = p
	c.mu.Unlock()
	ticker := time.NewTicker(statusInterval)
	go func() {
		defer ticker.Stop()
		for t.Context().Err() == nil {
			p.statuses.publish(Status{Figures: Figures{RPS: new(requests)}})
			select {
			case <-ticker.C:
			case <-t.Context().Done():
			}
		}
	}()
	return p
}

func (c *fakeCluster) sentWithin(d time.Duration) int {
	c.mu.Lock()
	before := c.sent
	c.mu.Unlock()
	time.Sleep(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent - before
}

// 300 members send their statuses while somebody looks, and only to the node that needs them.
func TestStatusesAreSentOnDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 300
		c := &fakeCluster{members: map[string]*fakePeer{}}
		for i := range size {
			c.start(t, fmt.Sprint("node-", i), uint64(i))
		}
		if sent := c.sentWithin(time.Minute); sent != 0 {
			t.Errorf("%d messages were sent while nobody looked", sent)
		}

		viewer, start := c.members["node-7"].statuses, time.Now()
		viewer.wait()
		if took, got := time.Since(start), viewer.current(); took > 10*time.Millisecond || len(got) != size || *got["node-299"].RPS != 299 {
			t.Errorf("got %d statuses after %s, want %d at once", len(got), took, size)
		}

		time.Sleep(answerTime + time.Second)
		if sent := c.sentWithin(time.Minute); sent != 0 {
			t.Errorf("%d messages were sent after the answer", sent)
		}

		viewer.wait()
		for range 60 { // an open page
			time.Sleep(time.Second)
			viewer.ask()
			if got := len(viewer.current()); got != size {
				t.Fatalf("the page shows %d statuses, want %d", got, size)
			}
		}
		if perSecond := c.sentWithin(time.Second) / (size - 1); perSecond != 1 {
			t.Errorf("each member sends %d messages a second to the page, want 1", perSecond)
		}
	})
}

// A member that does not answer delays GET /cluster by one second, and its figures are missing.
func TestMissingStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{members: map[string]*fakePeer{}}
		a, b := c.start(t, "a", 1), c.start(t, "b", 2)
		c.start(t, "c", 3)
		f := func(want time.Duration, names ...string) {
			t.Helper()
			start := time.Now()
			a.statuses.wait()
			got := slices.Sorted(maps.Keys(a.statuses.current()))
			if took := time.Since(start).Truncate(100 * time.Millisecond); took != want || !slices.Equal(got, names) {
				t.Errorf("got the statuses of %v after %s, want %v after %s", got, took, names, want)
			}
		}
		time.Sleep(time.Millisecond)
		f(0, "a", "b", "c")
		c.mu.Lock()
		b.silent = true
		c.mu.Unlock()
		time.Sleep(time.Minute)
		f(maxWait, "a", "c")
		if row := newMember(cluster.Member{Name: "b"}, a.statuses.current()["b"]); row.RPS != nil || row.Config.Version != nil {
			t.Errorf("got %+v, want no figures", row)
		}
	})
}
