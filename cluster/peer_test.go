package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const testKey = "a passphrase for the tests alone"

// TestMain ignores the last probe of memberlist, which can end after the shutdown.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"))
}

// unknownHost has an empty label, so its lookup fails without a DNS query, which could outlive the test.
const unknownHost = "no..such.host"

// fastGossip speeds up gossip. The TCP timeout is longer than in production, so that connections survive on a busy
// machine.
func fastGossip(conf *memberlist.Config) {
	conf.GossipInterval = 20 * time.Millisecond
	conf.TCPTimeout = time.Minute
}

// fastProbes also detects dead peers quickly. On a busy machine it may declare live peers dead until they rejoin.
func fastProbes(conf *memberlist.Config) {
	fastGossip(conf)
	conf.ProbeInterval = 200 * time.Millisecond
	conf.ProbeTimeout = 150 * time.Millisecond
}

func options(name string, join ...string) Options {
	return Options{
		Config:  Config{Bind: "127.0.0.1:0", Label: "test", SecretKey: Keys{testKey}, Join: join},
		Name:    name,
		Version: "v-" + name,
		Log:     zerolog.Nop(),
		tune:    fastGossip,
		rejoin:  100 * time.Millisecond,
	}
}

func start(t *testing.T, o Options) *Peer {
	t.Helper()
	if host, port, _ := net.SplitHostPort(o.Config.Bind); port == "0" {
		// No other test takes this port while the peer restarts.
		o.Config.Bind = net.JoinHostPort(host, strconv.Itoa(testutil.Ports(t, 1)[0]))
	}
	p, err := New(o)
	if err != nil {
		t.Fatalf("cannot start peer %s: %v", o.Name, err)
	}
	t.Cleanup(func() { _ = p.Leave(context.Background()) })
	return p
}

// join waits until the first attempt to join has ended, however long that takes.
func join(t *testing.T, p *Peer) {
	t.Helper()
	p.Join(t.Context()) // returns after a few seconds at most
	<-p.joiner.tried
}

// startThree starts three peers that form a cluster. Each shares records under the same key.
func startThree(
	t *testing.T, tune func(*memberlist.Config),
) (peers []*Peer, records []*recordSet, send []func([]byte)) {
	t.Helper()
	var addrs []string
	for i := range 3 {
		o := options(fmt.Sprintf("node-%d", i), addrs...)
		o.tune = tune
		p := start(t, o)
		r := newRecords(p.Name())

		peers = append(peers, p)
		records = append(records, r)
		send = append(send, p.AddState("records", r))
		addrs = append(addrs, p.Addr())
	}
	for _, p := range peers {
		join(t, p)
	}
	testutil.Eventually(t, "every peer sees three members", func() bool {
		return peers[0].Size() == 3 && peers[1].Size() == 3 && peers[2].Size() == 3
	})
	return peers, records, send
}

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

func names(p *Peer) string {
	var out []string
	for _, m := range p.Members() {
		out = append(out, m.Name)
	}
	return strings.Join(out, " ")
}

// recordSet is a [State] with the latest record of each peer.
type recordSet struct {
	self string

	mu      sync.Mutex
	byOwner map[string]record
}

type record struct {
	Version int
	Payload []byte
}

func newRecords(self string) *recordSet { return &recordSet{self: self, byOwner: map[string]record{}} }

// Set returns the message to broadcast.
func (r *recordSet) Set(payload []byte) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byOwner[r.self] = record{r.byOwner[r.self].Version + 1, payload}
	message, _ := json.Marshal(map[string]record{r.self: r.byOwner[r.self]})
	return message
}

func (r *recordSet) MarshalBinary() ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return json.Marshal(r.byOwner)
}

func (r *recordSet) Merge(message []byte) error {
	var theirs map[string]record
	err := json.Unmarshal(message, &theirs)
	r.mu.Lock()
	defer r.mu.Unlock()
	for owner, their := range theirs {
		if their.Version > r.byOwner[owner].Version {
			r.byOwner[owner] = their
		}
	}
	return err
}

func payloads(r *recordSet) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []string
	for _, owner := range slices.Sorted(maps.Keys(r.byOwner)) {
		out = append(out, fmt.Sprintf("%s=%.10s", owner, r.byOwner[owner].Payload))
	}
	return strings.Join(out, " ")
}

func TestClusterOfOne(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	started := time.Unix(1_000_000, 0)
	p := start(t, Options{
		Name:       "one",
		Version:    "v1",
		Log:        zerolog.Nop(),
		Registerer: reg,
		Now:        func() time.Time { return started },
	})
	send := p.AddState("records", newRecords("one"))
	p.Join(t.Context())
	send([]byte("to nobody"))

	want := []Member{{Name: "one", Version: "v1", Self: true, Since: started}}
	if diff := cmp.Diff(want, p.Members()); diff != "" {
		t.Errorf("members differ (-want +got):\n%s", diff)
	}
	if p.Size() != 1 || p.HealthScore() != 0 || p.Name() != "one" || p.Addr() != "" {
		t.Errorf("got size %d, health %d, name %q, address %q", p.Size(), p.HealthScore(), p.Name(), p.Addr())
	}
	if err := p.Leave(t.Context()); err != nil {
		t.Errorf("leave: %v", err)
	}
	p.Join(t.Context()) // must return at once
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

	send[0](records[0].Set([]byte("small")))
	send[1](records[1].Set(bytes.Repeat([]byte("L"), 20_000)))
	send[2](records[2].Set([]byte("old")))
	send[2](records[2].Set([]byte("new")))
	testutil.Eventually(t, "every peer has all records", func() bool {
		want := "node-0=small node-1=LLLLLLLLLL node-2=new"
		return payloads(records[0]) == want && payloads(records[1]) == want && payloads(records[2]) == want
	})
}

// Nodes with Redis divide their limits by the number of nodes without it, so a change must not wait for anti-entropy.
// It must not depend on gossip either, which loses simultaneous updates.
func TestMembersKnowWhoIsWithoutRedis(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, func(conf *memberlist.Config) {
		fastGossip(conf)
		conf.PushPullInterval, conf.GossipInterval, conf.ProbeInterval = 0, 0, 0 // probes carry gossip too
	})
	for _, want := range []bool{true, false, true} {
		peers[0].SetMeta(func(f *Meta) { f.WithoutRedis = want })
		testutil.Eventually(t, fmt.Sprintf("the others see that this is %t", want), func() bool {
			return peers[1].Members()[0].WithoutRedis == want && peers[2].Members()[0].WithoutRedis == want
		})
	}
	if got := []int{peers[0].WithoutRedis(), peers[1].WithoutRedis()}; !slices.Equal(got, []int{0, 1}) {
		t.Errorf("the first two count %v other members without Redis, want 0 and 1", got)
	}
}

// A new member receives older state with the push/pull exchange of joining.
func TestNewMemberReceivesState(t *testing.T) {
	t.Parallel()
	peers, records, _ := startThree(t, fastGossip)
	records[0].Set([]byte("never broadcast"))
	late := start(t, options("late", peers[0].Addr()))
	got := newRecords("late")
	late.AddState("records", got)
	join(t, late)
	if payloads(got) != "node-0=never broa" {
		t.Errorf("got records %q after joining", payloads(got))
	}
}

// A new member that was contacted before it joins knows every address, but still has to fetch the members' state.
func TestNewMemberReceivesStateOfKnownMembers(t *testing.T) {
	t.Parallel()
	peers, records, _ := startThree(t, fastGossip)
	late := start(t, options("late", peers[0].Addr()))
	got := newRecords("late")
	late.AddState("records", got)
	if _, err := peers[1].instance.Load().list.Join([]string{late.Addr()}); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the new member knows all others", func() bool { return late.Size() == 4 })
	records[0].Set([]byte("never broadcast"))
	join(t, late)
	if payloads(got) != "node-0=never broa" {
		t.Errorf("got records %q after joining", payloads(got))
	}
}

func TestPeersNoticeCrashAndRestart(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, fastProbes)
	kill(peers[0])
	testutil.Eventually(t, "the others see two members", func() bool {
		return names(peers[1]) == "node-1 node-2" && names(peers[2]) == "node-1 node-2"
	})
	testutil.Eventually(t, "the crashed member is counted as lost", func() bool {
		return len(peers[1].table.lostAddrs()) == 1 && names(peers[1]) == "node-1 node-2"
	})
	o := options("node-0-again")
	o.Config.Bind = peers[0].Addr() // the others know this address from their join lists
	back := start(t, o)
	testutil.Eventually(t, "the others join it again", func() bool {
		return back.Size() == 3 && names(peers[1]) == "node-0-again node-1 node-2"
	})
}

// A node whose address changes stays the same member and keeps its records.
func TestMemberChangesAddress(t *testing.T) {
	t.Parallel()
	needLoopback(t, "127.0.0.3")
	peers, records, _ := startThree(t, fastProbes)
	o := options("mover", peers[0].Addr())
	o.Config.Bind = "0.0.0.0:0"
	o.tune = fastProbes
	mover := start(t, o)
	own := newRecords("mover")
	send := mover.AddState("records", own)
	mover.SetMeta(func(f *Meta) { f.WithoutRedis = true })
	mover.Join(t.Context())
	testutil.Eventually(t, "four members", func() bool { return peers[2].Size() == 4 && mover.Size() == 4 })
	for _, to := range []string{"127.0.0.2", "127.0.0.3"} {
		if err := mover.rebind(netip.MustParseAddr(to)); err != nil {
			t.Fatal(err)
		}
		testutil.Eventually(t, "all peers see the member at "+to, func() bool {
			for _, p := range peers {
				members := p.Members()
				at := slices.IndexFunc(members, func(m Member) bool { return m.Name == "mover" })
				if p.Size() != 4 || at < 0 || !strings.HasPrefix(members[at].Address, to+":") ||
					!members[at].WithoutRedis {
					return false
				}
			}
			return mover.Size() == 4 && strings.HasPrefix(mover.Addr(), to+":")
		})
		send(own.Set([]byte(to)))
		testutil.Eventually(t, "another peer receives its record", func() bool {
			return payloads(records[0]) == "mover="+to
		})
	}
	if err := mover.Leave(t.Context()); err != nil {
		t.Errorf("leave: %v", err)
	}
}

// The next attempt to join does not wait if the machine no longer has the advertised address.
func TestLostAddressIsNoticed(t *testing.T) {
	t.Parallel()
	o := options("mover")
	o.Config.Bind = "0.0.0.0:0"
	mover := start(t, o)
	moved := *mover.instance.Load()
	moved.addr = "192.0.2.1:7946"
	mover.instance.Store(&moved)
	if !mover.joiner.sleep(time.Hour) {
		t.Error("there is no next attempt")
	}
}

// If a node cannot listen at its new address, it tries again later, and can still leave.
func TestFailedAddressChangeIsRetried(t *testing.T) {
	t.Parallel()
	o := options("mover")
	o.Config.Bind = "0.0.0.0:0"
	mover := start(t, o)
	next := netip.MustParseAddr("127.0.0.2")
	bind := mover.instance.Load().local.bind
	invalid := *mover.instance.Load()
	invalid.port = -1
	mover.instance.Store(&invalid)
	if err := mover.rebind(next); err == nil || !mover.needsRebind.Load() {
		t.Fatalf("moving to port -1: got error %v", err)
	}
	valid := *mover.instance.Load()
	valid.port = int(bind.Port())
	mover.instance.Store(&valid)
	if err := mover.rebind(next); err != nil || mover.needsRebind.Load() {
		t.Errorf("moving to a valid port: %v", err)
	}
	mover.closeInstance(mover.instance.Load())
	if err := mover.Leave(t.Context()); err != nil {
		t.Errorf("leave while moving: %v", err)
	}
}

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
			home := start(t, options("home"))
			reg := prometheus.NewRegistry()
			o := options("other", home.Addr())
			o.Registerer = reg
			test.change(&o.Config)
			other := start(t, o)
			join(t, other)
			if home.Size() != 1 || other.Size() != 1 {
				t.Errorf("sizes are %d and %d, want 1 and 1", home.Size(), other.Size())
			}
			if got := count(t, other.metrics.joinFailures); got < 1 {
				t.Errorf("got %v join failures, want at least 1", got)
			}
			testutil.Eventually(t, "the rejection is counted", func() bool {
				return count(t, home.metrics.rejected.WithLabelValues(test.wantReason)) > 0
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

func TestJoinEndsWithContext(t *testing.T) {
	t.Parallel()
	p := start(t, options("one", "127.0.0.1:1", "", unknownHost+":7946"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	p.Join(ctx) // must not wait
	testutil.Eventually(t, "failures are counted", func() bool { return count(t, p.metrics.joinFailures) >= 2 })
	if p.Size() != 1 {
		t.Errorf("got size %d, want 1", p.Size())
	}
}

// The first member that answers may have just started too, and not know the newest state yet.
func TestWaitForSyncWaitsForAllPeers(t *testing.T) {
	t.Parallel()
	slow, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but does not answer
	if err != nil {
		t.Fatal(err)
	}
	a := start(t, options("a"))
	b := start(t, options("b", a.Addr(), slow.Addr().String()))
	go b.Join(t.Context())
	testutil.Eventually(t, "b has the state of a", func() bool {
		select {
		case <-b.joiner.synced:
			return true
		default:
			return false
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	b.WaitForSync(ctx)
	if ctx.Err() == nil {
		t.Error("b does not wait for the slow peer")
	}
	_ = slow.Close()
	b.WaitForSync(t.Context())
}

// A node's own address in the join list counts neither as another member nor as a failure.
func TestJoinListContainsOwnAddress(t *testing.T) {
	t.Parallel()
	p := start(t, options("one"))
	p.joiner.peers = []string{p.Addr()}
	join(t, p)
	if got := count(t, p.metrics.joinFailures); p.Size() != 1 || got != 0 {
		t.Errorf("got size %d, %v join failures, want 1 and 0", p.Size(), got)
	}
}

// A node that cannot reach any peer still knows the expected cluster size.
func TestExpectedSizeWithoutOtherMembers(t *testing.T) {
	t.Parallel()

	type testCase struct {
		want int
		join func(self string) []string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.want), func(t *testing.T) {
			t.Helper()
			p := start(t, options("one"))
			p.joiner.peers = test.join(p.Addr())
			join(t, p)
			if got := p.Expected(); p.Size() != 1 || got != test.want {
				t.Errorf("join %v: size %d, expected %d; want 1 and %d", p.joiner.peers, p.Size(), got, test.want)
			}
		})
	}

	f(testCase{want: 3, join: func(string) []string { return []string{"127.0.0.1:1", "127.0.0.1:2"} }})
	f(testCase{
		want: 3,
		join: func(self string) []string { return []string{self, "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:2"} },
	})
	f(testCase{want: 2, join: func(string) []string { return []string{"127.0.0.1:1", unknownHost + ":7946"} }})
	f(testCase{want: 1, join: func(self string) []string { return []string{self} }})
	f(testCase{want: 1, join: func(string) []string { return nil }})
}

func TestPeersNoticeLeaveWithoutAnnouncement(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, fastProbes)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := peers[0].Leave(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the error of the context", err)
	}
	testutil.Eventually(t, "the others see two members", func() bool {
		return peers[1].Size() == 2 && peers[2].Size() == 2
	})
}

func TestCustomTransport(t *testing.T) {
	t.Parallel()
	with := func(name string) Options {
		transport, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{"127.0.0.1"},
			BindPort:  testutil.Ports(t, 1)[0], // an ephemeral TCP port may be in use for UDP
			Logger:    log.New(io.Discard, "", 0),
		})
		if err != nil {
			t.Fatal(err)
		}
		o := options(name)
		o.Transport = transport
		o.Config.Bind = ""
		return o
	}
	a := start(t, with("a"))
	b := start(t, with("b"))
	b.joiner.peers = []string{a.Addr(), b.Addr()}
	join(t, b)
	if names(b) != "a b" {
		t.Errorf("after Join: got members %q", names(b))
	}
	testutil.Eventually(t, "the other peer sees both members", func() bool { return names(a) == "a b" })
}

func TestNewErrors(t *testing.T) {
	t.Parallel()
	taken := start(t, options("taken"))

	type testCase struct {
		name    string
		change  func(*Options)
		wantErr string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			o := options("one")
			test.change(&o)
			p, err := New(o)
			if err == nil {
				_ = p.Leave(t.Context())
			}
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got error %v, want %q in it", err, test.wantErr)
			}
		})
	}

	f(testCase{
		name:    "no name",
		change:  func(o *Options) { o.Name = "" },
		wantErr: "name must be 1 to 255 bytes, got 0",
	})
	f(testCase{
		name:    "long version",
		change:  func(o *Options) { o.Version = strings.Repeat("v", 57) },
		wantErr: "version must be at most 56 bytes, got 57",
	})
	f(testCase{
		name:    "invalid address",
		change:  func(o *Options) { o.Config.Bind = "localhost" },
		wantErr: "invalid cluster config: bind: must be ip:port",
	})
	f(testCase{
		name:    "address in use",
		change:  func(o *Options) { o.Config.Bind = taken.Addr() },
		wantErr: "cannot gossip on " + taken.Addr(),
	})
}

func TestMetrics(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	a := start(t, options("a"))
	o := options("b", a.Addr())
	o.Registerer = reg
	b := start(t, o)
	a.AddState("x", &blob{})
	send := b.AddState("x", &blob{})
	join(t, b)
	send([]byte("hello"))
	testutil.Eventually(t, "a message is counted", func() bool { return count(t, b.metrics.sent) == 1 })
	want := map[string]int{
		"gateway_cluster_nodes":                1,
		"gateway_cluster_clock_offset_seconds": 1,
		"gateway_cluster_health_score":         1,
		"gateway_cluster_messages_total":       2,
		"gateway_cluster_rejected_total":       5,
		"gateway_cluster_dropped_total":        1,
		"gateway_cluster_join_failures_total":  1,
		"gateway_cluster_nodes_lost":           1,
	}
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]int)
	for _, f := range families {
		got[f.GetName()] = len(f.GetMetric())
		if f.GetName() == "gateway_cluster_nodes" && f.GetMetric()[0].GetGauge().GetValue() != 2 {
			t.Errorf("got %v, want 2 members", f)
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("series by name differ (-want +got):\n%s", diff)
	}
}

func count(t *testing.T, c prometheus.Metric) float64 {
	t.Helper()
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
}

// blob is a [State] that remembers what it has merged.
type blob struct {
	mu   sync.Mutex
	got  []string
	fail error
	hold chan struct{} // if set, Merge waits until it is closed
}

func (b *blob) MarshalBinary() ([]byte, error) { return []byte("full"), b.fail }

func (b *blob) Merge(data []byte) error {
	if b.hold != nil {
		<-b.hold
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.got = append(b.got, string(data))
	return b.fail
}

func (b *blob) has(text string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Contains(b.got, text)
}
