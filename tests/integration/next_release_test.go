package integration

import (
	"bytes"
	"io"
	"log"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// nextRelease simulates a member that runs a later release. Its metadata has another field, its messages have a newer
// version, more fields and elements of unknown kinds, and it shares a state that this release does not have.
type nextRelease struct {
	list   *memberlist.Memberlist
	states map[string]cluster.State
}

func (n *nextRelease) NodeMeta(int) []byte {
	return []byte(`{"version":"v2","zone":"eu-1","without_redis":true,"started":1}`)
}

// LocalState returns the full state for a push/pull, which begins with a state that this release does not have.
func (n *nextRelease) LocalState(bool) []byte {
	out := newerMessage("a state of the next release", []byte{wire.Version, 1, 1})
	for key, s := range n.states {
		full, _ := s.MarshalBinary()
		out = append(out, newerMessage(key, full)[1:]...)
	}
	return out
}

// newerMessage returns a message of the next release with the same elements as a message of this release.
func newerMessage(key string, message []byte) []byte {
	data := []byte{wire.Version + 1}
	for r := wire.Open(message); r.More(); {
		data = wire.AppendBytes(data, append(bytes.Clone(r.Bytes()), "another field"...))
	}
	if key == "breakers" {
		data = wire.AppendBytes(data, "\x63an entry of an unknown kind")
	}
	return wire.AppendBytes(wire.AppendBytes([]byte{wire.Version + 1}, key), data)
}

// broadcast returns a function that sends a message to all members.
func (n *nextRelease) broadcast(key string) func([]byte) {
	return func(message []byte) {
		for _, m := range n.list.Members() {
			_ = n.list.SendBestEffort(m, newerMessage(key, message))
		}
	}
}

// NotifyMsg merges a message of this release into the states.
func (n *nextRelease) NotifyMsg(message []byte) {
	for r := wire.Open(message); r.More(); {
		key := r.Bytes()
		data := r.Bytes()
		if s := n.states[string(key)]; s != nil {
			_ = s.Merge(data)
		}
	}
}

func (n *nextRelease) MergeRemoteState(state []byte, _ bool) { n.NotifyMsg(state) }

func (n *nextRelease) GetBroadcasts(int, int) [][]byte { return nil }

// names returns the members that the next release sees.
func (n *nextRelease) names() []string {
	var names []string
	for _, m := range n.list.Members() {
		names = append(names, m.Name)
	}
	return names
}

// During an upgrade, nodes of two releases are members of one cluster. This release reads the metadata of the next one,
// and each learns of the breaker that the other has opened.
func TestNextReleaseJoinsThisOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		this := net.startPeer(t, 1)
		next := &nextRelease{}
		thisBreakers := breaker.NewGroup(breaker.Options{Self: this.Name(), Members: this.Names})
		nextBreakers := breaker.NewGroup(breaker.Options{Self: "next", Members: next.names})
		next.states = map[string]cluster.State{"breakers": nextBreakers}
		thisBreakers.SetBroadcast(this.AddState("breakers", thisBreakers))

		// The next release is a bare memberlist, which joins the peer of this release.
		conf := memberlist.DefaultLANConfig()
		conf.Name = "next"
		conf.Label = "test" // as in startPeer
		conf.Transport = net.attach(address(2))
		conf.Delegate = next
		conf.Logger = log.New(io.Discard, "", 0)

		next.list = testutil.Must(memberlist.Create(conf))
		t.Cleanup(func() { next.list.Shutdown() })

		if _, err := next.list.Join([]string{address(1)}); err != nil {
			t.Fatal(err)
		}
		nextBreakers.SetBroadcast(next.broadcast("breakers"))

		waitWithin(t, convergence, "both see two members", func() bool {
			return this.Size() == 2 && len(next.names()) == 2
		})
		// Members are sorted by name, so "next" is first. The values are those of nextRelease.NodeMeta.
		if got := this.Members()[0]; got.Name != "next" || got.Version != "v2" || !got.WithoutRedis {
			t.Errorf("got %+v, want version v2 without Redis", got)
		}

		openBreaker(thisBreakers, "a")
		openBreaker(nextBreakers, "b")
		synctest.Wait()

		// The list is sorted by backend: node-1, which is this release, has opened "a".
		for name, group := range map[string]*breaker.Group{"this": thisBreakers, "the next": nextBreakers} {
			if got := openedBy(group); !slices.Equal(got, []string{"node-1", "next"}) {
				t.Errorf("%s release knows breakers that %q opened, want one of each", name, got)
			}
		}
	})
}
