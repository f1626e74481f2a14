package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// kill stops a peer without announcing it to the others.
func kill(p *Peer) {
	p.leaveOnce.Do(func() {
		p.stop()
		_ = p.instance.Load().list.Shutdown()
		p.workers.Wait()
	})
}

// needLoopback skips a test on systems whose only loopback address is 127.0.0.1.
func needLoopback(t *testing.T, ip string) {
	t.Helper()
	ln, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatalf("a node cannot change its address: %v", err)
		}
		t.Skipf("NOT RUN: a node changes its address (%v)", err)
	}
	_ = ln.Close()
}

func TestPeerWithoutBindAddressIsAClusterOfOne(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	started := time.Unix(1_000_000, 0)
	peer := startPeer(t, Options{
		Name:       "one",
		Version:    "v1",
		Log:        zerolog.Nop(),
		Registerer: reg,
		Now:        func() time.Time { return started },
	})

	// Joining and broadcasting do nothing, but must neither block nor panic.
	send := peer.AddState("records", newRecords("one"))
	peer.Join(t.Context())
	send([]byte("to nobody"))

	want := []Member{{Name: "one", Version: "v1", Self: true, Since: started}}
	if diff := cmp.Diff(want, peer.Members()); diff != "" {
		t.Errorf("members differ (-want +got):\n%s", diff)
	}

	// The health score 0 means healthy.
	if peer.Size() != 1 || peer.HealthScore() != 0 || peer.Name() != "one" || peer.Addr() != "" {
		t.Errorf("got size %d, health %d, name %q, address %q; want 1, 0, one and no address",
			peer.Size(), peer.HealthScore(), peer.Name(), peer.Addr())
	}

	if err := peer.Leave(t.Context()); err != nil {
		t.Errorf("leave: %v", err)
	}
	peer.Join(t.Context()) // must return at once
}

func TestPeersShareMembersAndRecords(t *testing.T) {
	t.Parallel()
	peers, records, send := startThree(t, fastGossip)

	want := []Member{
		{Name: "node-0", Address: peers[0].Addr(), Version: "v-node-0"},
		{Name: "node-1", Address: peers[1].Addr(), Version: "v-node-1", Self: true},
		{Name: "node-2", Address: peers[2].Addr(), Version: "v-node-2"},
	}
	got := peers[1].Members()
	for i := range got {
		if got[i].Since.IsZero() {
			t.Errorf("member %s has no join time", got[i].Name)
		}
		got[i].Since = time.Time{}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("members differ (-want +got):\n%s", diff)
	}

	// A small record, one that is far too large for a UDP packet, and one that is replaced by a newer version.
	send[0](records[0].Set([]byte("small")))
	send[1](records[1].Set(bytes.Repeat([]byte("L"), 20_000)))
	send[2](records[2].Set([]byte("old")))
	send[2](records[2].Set([]byte("new")))
	testutil.Eventually(t, "every peer has all records", func() bool {
		want := "node-0=small node-1=LLLLLLLLLL node-2=new" // payloads shows 10 characters of each
		return payloads(records[0]) == want && payloads(records[1]) == want && payloads(records[2]) == want
	})
}

// Nodes with Redis divide their limits by the number of nodes without it, so a change must not wait for anti-entropy.
// It must not depend on gossip either, which loses simultaneous updates.
func TestMembersKnowWhoIsWithoutRedis(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, func(conf *memberlist.Config) {
		fastGossip(conf)
		conf.PushPullInterval = 0
		conf.GossipInterval = 0
		conf.ProbeInterval = 0 // probes carry gossip too
	})

	// node-0, which is first in each list of members, loses Redis, gets it back, and loses it again.
	for _, withoutRedis := range []bool{true, false, true} {
		peers[0].SetMeta(func(meta *Meta) { meta.WithoutRedis = withoutRedis })
		testutil.Eventually(t, fmt.Sprintf("the others see that WithoutRedis is %t", withoutRedis), func() bool {
			return peers[1].Members()[0].WithoutRedis == withoutRedis &&
				peers[2].Members()[0].WithoutRedis == withoutRedis
		})
	}

	if got := peers[0].WithoutRedis(); got != 0 {
		t.Errorf("node-0 counts %d members without Redis, want 0, because it does not count itself", got)
	}
	if got := peers[1].WithoutRedis(); got != 1 {
		t.Errorf("node-1 counts %d members without Redis, want 1", got)
	}
}

// A new member receives older state with the push/pull exchange of joining.
func TestNewMemberReceivesState(t *testing.T) {
	t.Parallel()
	peers, records, _ := startThree(t, fastGossip)
	records[0].Set([]byte("unsent")) // the message that Set returns is not broadcast

	late := startPeer(t, peerOptions("late", peers[0].Addr()))
	received := newRecords("late")
	late.AddState("records", received)
	join(t, late)

	if got, want := payloads(received), "node-0=unsent"; got != want {
		t.Errorf("got the records %q after joining, want %q", got, want)
	}
}

// A new member that was contacted before it joins knows every address, but still has to fetch the members' state.
func TestNewMemberReceivesStateOfKnownMembers(t *testing.T) {
	t.Parallel()
	peers, records, _ := startThree(t, fastGossip)
	late := startPeer(t, peerOptions("late", peers[0].Addr()))
	received := newRecords("late")
	late.AddState("records", received)

	// A member contacts the new peer first.
	if _, err := peers[1].instance.Load().list.Join([]string{late.Addr()}); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the new member knows all others", func() bool { return late.Size() == 4 })

	records[0].Set([]byte("unsent")) // the message that Set returns is not broadcast
	join(t, late)

	if got, want := payloads(received), "node-0=unsent"; got != want {
		t.Errorf("got the records %q after joining, want %q", got, want)
	}
}

func TestPeersNoticeCrashAndRestart(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, fastProbes)

	kill(peers[0])
	testutil.Eventually(t, "the others see two members", func() bool {
		return memberNames(peers[1]) == "node-1 node-2" && memberNames(peers[2]) == "node-1 node-2"
	})
	testutil.Eventually(t, "the crashed member is counted as lost", func() bool {
		return len(peers[1].table.lostAddrs()) == 1 && memberNames(peers[1]) == "node-1 node-2"
	})

	// The restarted peer has a new name and no join list, so the others must find it.
	opts := peerOptions("node-0-again")
	opts.Config.Bind = peers[0].Addr() // the others keep trying this address, which is in their join lists
	restarted := startPeer(t, opts)
	testutil.Eventually(t, "the others join it again", func() bool {
		return restarted.Size() == 3 && memberNames(peers[1]) == "node-0-again node-1 node-2"
	})
}

// A node whose address changes stays the same member, and can still share records.
func TestMemberChangesAddress(t *testing.T) {
	t.Parallel()
	needLoopback(t, "127.0.0.3")
	peers, records, _ := startThree(t, fastProbes)

	opts := peerOptions("mover", peers[0].Addr())
	opts.tune = func(conf *memberlist.Config) {
		fastProbes(conf)
		conf.PushPullInterval = time.Second // tells peers that have missed the move, and found the old address dead
	}
	mover := startPeer(t, opts)
	own := newRecords("mover")
	send := mover.AddState("records", own)
	mover.SetMeta(func(meta *Meta) { meta.WithoutRedis = true }) // some metadata, which must move with it
	mover.Join(t.Context())
	testutil.Eventually(t, "four members", func() bool { return peers[2].Size() == 4 && mover.Size() == 4 })

	// After each move, the member has the same name and metadata, and its broadcasts arrive.
	for _, newIP := range []string{"127.0.0.2", "127.0.0.3"} {
		moveTo(t, mover, netip.MustParseAddr(newIP))

		isMoverAtNewIP := func(m Member) bool {
			return m.Name == "mover" && strings.HasPrefix(m.Address, newIP+":") && m.WithoutRedis
		}
		testutil.Eventually(t, "all peers see the member, with its metadata, at "+newIP, func() bool {
			for _, peer := range peers {
				if peer.Size() != 4 || !slices.ContainsFunc(peer.Members(), isMoverAtNewIP) {
					return false
				}
			}
			return mover.Size() == 4 && strings.HasPrefix(mover.Addr(), newIP+":")
		})

		send(own.Set([]byte(newIP)))
		testutil.Eventually(t, "another peer receives its record", func() bool {
			return payloads(records[0]) == "mover="+newIP
		})
	}

	if err := mover.Leave(t.Context()); err != nil {
		t.Errorf("leave: %v", err)
	}
}

// moveTo gives a peer a new IP address, and takes the old one away. On loopback, a peer that listens on 0.0.0.0 would
// still answer there, and memberlist keeps an old address that it has heard of for as long as that answers.
func moveTo(t *testing.T, peer *Peer, ip netip.Addr) {
	t.Helper()
	moving := *peer.instance.Load()
	moving.local.bind = netip.AddrPortFrom(ip, moving.local.bind.Port())
	peer.instance.Store(&moving)

	if err := peer.rebind(ip); err != nil {
		t.Fatal(err)
	}
}

// The next attempt to join does not wait if the machine no longer has the advertised address.
func TestLostAddressIsNoticed(t *testing.T) {
	t.Parallel()
	opts := peerOptions("mover")
	opts.Config.Bind = "0.0.0.0:0" // only such a node detects its address, and watches it
	mover := startPeer(t, opts)

	// No interface of this machine has the address 192.0.2.1.
	moved := *mover.instance.Load()
	moved.addr = "192.0.2.1:7946"
	mover.instance.Store(&moved)

	// sleep is the pause between two attempts, and checks the address every second. If it waited for the hour, the test
	// would time out.
	if !mover.joiner.sleep(time.Hour) {
		t.Error("there is no next attempt")
	}
}

// If a node cannot listen at its new address, it tries again later, and can still leave.
func TestFailedAddressChangeIsRetried(t *testing.T) {
	t.Parallel()
	opts := peerOptions("mover")
	opts.Config.Bind = "0.0.0.0:0" // listens on the new address too
	mover := startPeer(t, opts)
	newIP := netip.MustParseAddr("127.0.0.2")
	bind := mover.instance.Load().local.bind

	// The first attempt fails, because nobody can listen on port -1.
	invalid := *mover.instance.Load()
	invalid.port = -1
	mover.instance.Store(&invalid)
	if err := mover.rebind(newIP); err == nil || !mover.needsRebind.Load() {
		t.Fatalf("moving to port -1: got the error %v, want an error and a pending retry", err)
	}

	// With the real port, the retry succeeds.
	valid := *mover.instance.Load()
	valid.port = int(bind.Port())
	mover.instance.Store(&valid)
	if err := mover.rebind(newIP); err != nil || mover.needsRebind.Load() {
		t.Errorf("moving to a valid port: %v", err)
	}

	// In the middle of a move, the old port is closed and the new one is not open yet.
	mover.closeInstance(mover.instance.Load())
	if err := mover.Leave(t.Context()); err != nil {
		t.Errorf("leave while moving: %v", err)
	}
}

// "home" has testKey and the label "test". Each case changes one of them for the peer that tries to join it.
func TestPeersWithWrongKeyOrLabelAreRejected(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name       string
		wantReason string // label of the metric
		change     func(*Config)
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			home := startPeer(t, peerOptions("home"))
			opts := peerOptions("other", home.Addr())
			opts.Registerer = prometheus.NewRegistry()
			test.change(&opts.Config)
			other := startPeer(t, opts)

			join(t, other)

			if home.Size() != 1 || other.Size() != 1 {
				t.Errorf("sizes are %d and %d, want 1 and 1", home.Size(), other.Size())
			}
			if got := counterValue(t, other.metrics.joinFailures); got < 1 {
				t.Errorf("got %v join failures, want at least 1", got)
			}
			testutil.Eventually(t, "the rejection is counted", func() bool {
				return counterValue(t, home.metrics.rejected.WithLabelValues(test.wantReason)) > 0
			})
		})
	}

	f(testCase{
		name:       "other key",
		wantReason: "key",
		change:     func(c *Config) { c.SecretKey = Keys{"another passphrase, also long"} },
	})
	f(testCase{
		name:       "no key",
		wantReason: "key",
		change:     func(c *Config) { c.SecretKey = nil },
	})
	f(testCase{
		name:       "other label",
		wantReason: "label",
		change:     func(c *Config) { c.Label = "foreign" },
	})
}

// Join returns when its context is canceled, but the attempts to reach the peers go on in the background.
func TestJoinEndsWithContext(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, peerOptions("one", "127.0.0.1:1", "", unknownHost+":7946"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	peer.Join(ctx) // must not wait

	// The first attempt alone has two failures: one address refuses the connection, and one does not resolve. The
	// empty entry is no address. Later attempts add more.
	testutil.Eventually(t, "failures are counted", func() bool {
		return counterValue(t, peer.metrics.joinFailures) >= 2
	})
	if peer.Size() != 1 {
		t.Errorf("got size %d, want 1", peer.Size())
	}
}

// The first member that answers may have just started too, and not know the newest state yet.
func TestWaitForSyncWaitsForAllPeers(t *testing.T) {
	t.Parallel()
	slow, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but does not answer
	if err != nil {
		t.Fatal(err)
	}
	fast := startPeer(t, peerOptions("fast"))
	joining := startPeer(t, peerOptions("joining", fast.Addr(), slow.Addr().String()))

	go joining.Join(t.Context())
	testutil.Eventually(t, "the state of the fast peer has arrived", func() bool {
		select {
		case <-joining.joiner.synced:
			return true
		default:
			return false
		}
	})

	// The attempt to reach the slow peer hangs for a minute (see fastGossip), so only the context ends this wait.
	// Its 20 ms are arbitrary.
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	joining.WaitForSync(ctx)
	if ctx.Err() == nil {
		t.Error("WaitForSync does not wait for the slow peer")
	}

	// Once the attempt to reach the slow peer has failed, WaitForSync returns.
	_ = slow.Close()
	joining.WaitForSync(t.Context())
}

// A node's own address in the join list counts neither as another member nor as a failure.
func TestJoinListContainsOwnAddress(t *testing.T) {
	t.Parallel()
	p := startPeer(t, peerOptions("one"))
	p.joiner.peers = []string{p.Addr()} // the join list, set late because the port was not known before

	join(t, p)

	if got := counterValue(t, p.metrics.joinFailures); p.Size() != 1 || got != 0 {
		t.Errorf("got size %d, %v join failures, want 1 and 0", p.Size(), got)
	}
}

// A node that cannot reach any peer still knows the expected cluster size: itself, and each other address that its join
// list resolves to.
func TestExpectedSizeWithoutOtherMembers(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		join        []string // nothing listens at these addresses
		listsItself bool     // the join list also has the node's own address
		want        int
	}{
		{name: "two others", join: []string{"127.0.0.1:1", "127.0.0.1:2"}, want: 3},
		{
			name:        "itself and a duplicate add nothing",
			join:        []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:2"},
			listsItself: true,
			want:        3,
		},
		{name: "an unknown host adds nothing", join: []string{"127.0.0.1:1", unknownHost + ":7946"}, want: 2},
		{name: "only itself", listsItself: true, want: 1},
		{name: "an empty list", want: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			peer := startPeer(t, peerOptions("one"))
			peer.joiner.peers = test.join
			if test.listsItself {
				peer.joiner.peers = append([]string{peer.Addr()}, test.join...)
			}

			join(t, peer)

			if got := peer.Size(); got != 1 {
				t.Errorf("join %v: got %d members, want 1", peer.joiner.peers, got)
			}
			if got := peer.Expected(); got != test.want {
				t.Errorf("join %v: expects %d members, want %d", peer.joiner.peers, got, test.want)
			}
		})
	}
}

func TestPeersNoticeLeaveWithoutAnnouncement(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, fastProbes)

	// With a canceled context, Leave shuts down without announcing it. The others find out by their probes.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := peers[0].Leave(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the error of the context", err)
	}

	testutil.Eventually(t, "the others see two members", func() bool {
		return peers[1].Size() == 2 && peers[2].Size() == 2
	})
}

func TestPeersJoinOverCustomTransport(t *testing.T) {
	t.Parallel()
	withOwnTransport := func(name string) Options {
		transport, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{"127.0.0.1"},
			BindPort:  testutil.Ports(t, 1)[0], // an ephemeral TCP port may be in use for UDP
			Logger:    log.New(io.Discard, "", 0),
		})
		if err != nil {
			t.Fatal(err)
		}
		opts := peerOptions(name)
		opts.Transport = transport
		opts.Config.Bind = "" // the transport has its own address
		return opts
	}

	first := startPeer(t, withOwnTransport("a"))
	second := startPeer(t, withOwnTransport("b"))

	second.joiner.peers = []string{first.Addr(), second.Addr()} // its join list, which also names itself
	join(t, second)

	if memberNames(second) != "a b" {
		t.Errorf("after Join: got members %q", memberNames(second))
	}
	testutil.Eventually(t, "the other peer sees both members", func() bool { return memberNames(first) == "a b" })
}

func TestNewRejectsInvalidOptions(t *testing.T) {
	t.Parallel()
	taken := startPeer(t, peerOptions("taken"))

	type testCase struct {
		name    string
		change  func(*Options)
		wantErr string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			opts := peerOptions("one")
			test.change(&opts)

			peer, err := New(opts)
			if err == nil {
				_ = peer.Leave(t.Context())
			}

			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got error %v, want %q in it", err, test.wantErr)
			}
		})
	}

	f(testCase{
		name:    "no name",
		change:  func(opts *Options) { opts.Name = "" },
		wantErr: "name must be 1 to 255 bytes, got 0",
	})
	f(testCase{
		name:    "long version",
		change:  func(opts *Options) { opts.Version = strings.Repeat("v", 57) },
		wantErr: "version must be at most 56 bytes, got 57",
	})
	f(testCase{
		name:    "invalid address",
		change:  func(opts *Options) { opts.Config.Bind = "localhost" },
		wantErr: "invalid cluster config: bind: must be ip:port",
	})
	f(testCase{
		name:    "address in use",
		change:  func(opts *Options) { opts.Config.Bind = taken.Addr() },
		wantErr: "cannot gossip on " + taken.Addr(),
	})
}

func TestPeerExportsItsMetrics(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	receiver := startPeer(t, peerOptions("a"))
	opts := peerOptions("b", receiver.Addr())
	opts.Registerer = reg
	sender := startPeer(t, opts)
	receiver.AddState("x", &blob{})
	send := sender.AddState("x", &blob{})

	join(t, sender)
	send([]byte("hello"))
	testutil.Eventually(t, "a message is counted", func() bool { return counterValue(t, sender.metrics.sent) == 1 })

	// The number of series of each metric, not their values. All are exported from the start.
	wantSeries := map[string]int{
		"gateway_cluster_nodes":                1,
		"gateway_cluster_clock_offset_seconds": 1,
		"gateway_cluster_health_score":         1,
		"gateway_cluster_messages_total":       2, // in and out
		"gateway_cluster_rejected_total":       5, // the reasons key, busy, label, state and size
		"gateway_cluster_dropped_total":        1,
		"gateway_cluster_join_failures_total":  1,
		"gateway_cluster_nodes_lost":           1,
	}
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}

	got := make(map[string]int)
	for _, family := range families {
		got[family.GetName()] = len(family.GetMetric())
		if family.GetName() == "gateway_cluster_nodes" && family.GetMetric()[0].GetGauge().GetValue() != 2 {
			t.Errorf("got %v, want 2 members", family)
		}
	}
	if diff := cmp.Diff(wantSeries, got); diff != "" {
		t.Errorf("series by name differ (-want +got):\n%s", diff)
	}
}
