package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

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

// peerOptions returns the options of a peer on loopback that uses testKey, the label "test" and fast gossip. Its
// version is "v-" and its name. It joins these addresses, and tries again every 100 ms.
func peerOptions(name string, join ...string) Options {
	return Options{
		Config:  Config{Bind: "127.0.0.1:0", Label: "test", SecretKey: Keys{testKey}, Join: join},
		Name:    name,
		Version: "v-" + name,
		Log:     zerolog.Nop(),
		tune:    fastGossip,
		rejoin:  100 * time.Millisecond,
	}
}

// startPeer starts a peer that leaves when the test ends. It does not join the cluster yet: see [join].
func startPeer(t *testing.T, opts Options) *Peer {
	t.Helper()
	if host, port, _ := net.SplitHostPort(opts.Config.Bind); port == "0" {
		// No other test takes this port while the peer restarts.
		opts.Config.Bind = net.JoinHostPort(host, strconv.Itoa(testutil.Ports(t, 1)[0]))
	}

	peer, err := New(opts)
	if err != nil {
		t.Fatalf("cannot start peer %s: %v", opts.Name, err)
	}
	t.Cleanup(func() { _ = peer.Leave(context.Background()) })
	return peer
}

// join makes the peer contact its join list, and waits until that first attempt has ended, with or without success.
func join(t *testing.T, p *Peer) {
	t.Helper()
	p.Join(t.Context()) // returns after a few seconds at most
	<-p.joiner.tried
}

// startThree starts the peers node-0, node-1 and node-2 with peerOptions, and waits until they form a cluster. Each has
// the earlier ones in its join list. Peer i shares records[i] with the others, and send[i] broadcasts a change of them.
func startThree(
	t *testing.T, tune func(*memberlist.Config),
) (peers []*Peer, records []*recordSet, send []func([]byte)) {
	t.Helper()
	var addrs []string
	for i := range 3 {
		opts := peerOptions(fmt.Sprintf("node-%d", i), addrs...)
		opts.tune = tune
		peer := startPeer(t, opts)
		own := newRecords(peer.Name())

		peers = append(peers, peer)
		records = append(records, own)
		send = append(send, peer.AddState("records", own))
		addrs = append(addrs, peer.Addr())
	}

	for _, peer := range peers {
		join(t, peer)
	}
	testutil.Eventually(t, "every peer sees three members", func() bool {
		return peers[0].Size() == 3 && peers[1].Size() == 3 && peers[2].Size() == 3
	})
	return peers, records, send
}

// memberNames returns the sorted names of the members that a peer sees, including itself, separated by spaces.
func memberNames(p *Peer) string {
	var out []string
	for _, m := range p.Members() {
		out = append(out, m.Name)
	}
	return strings.Join(out, " ")
}

// counterValue returns the current value of a Prometheus counter.
func counterValue(t *testing.T, c prometheus.Metric) float64 {
	t.Helper()
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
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

// Set replaces the peer's own record, and returns the message to broadcast.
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

// payloads lists the records, sorted by owner, as in "node-0=hello node-1=world". Each is cut to 10 characters.
func payloads(r *recordSet) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []string
	for _, owner := range slices.Sorted(maps.Keys(r.byOwner)) {
		out = append(out, fmt.Sprintf("%s=%.10s", owner, r.byOwner[owner].Payload))
	}
	return strings.Join(out, " ")
}

// blob is a [State] that remembers what it has merged. Its own full state is always "full".
type blob struct {
	mu   sync.Mutex
	got  []string
	fail error         // the error of MarshalBinary and Merge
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

// has reports whether the state has merged this message.
func (b *blob) has(text string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Contains(b.got, text)
}

// newNode returns a member as memberlist reports it. All of them have the same address, 10.0.0.1:7946.
func newNode(name string) *memberlist.Node {
	return &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: 7946}
}

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_000_000, 0)) }

// recorder forwards connections to a peer and records what is sent to it.
type recorder struct {
	addr string

	mu   sync.Mutex
	sent []*bytes.Buffer // one per connection
}

// startRecorder starts a recorder in front of the peer at target.
func startRecorder(t *testing.T, target string) *recorder {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	relay := &recorder{addr: listener.Addr().String()}
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})

	running.Go(func() {
		for {
			from, err := listener.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", target)
			if err != nil {
				_ = from.Close()
				continue
			}

			sent := &bytes.Buffer{}
			relay.mu.Lock()
			relay.sent = append(relay.sent, sent)
			relay.mu.Unlock()
			running.Go(func() { forward(to, io.TeeReader(from, relay.locked(sent)), from) })
			running.Go(func() { forward(from, to, to) })
		}
	})
	return relay
}

// forward copies r, which reads the connection from, to the connection to. Then it closes both.
func forward(to net.Conn, r io.Reader, from net.Conn) {
	defer to.Close()
	defer from.Close()
	_, _ = io.Copy(to, r)
}

// locked returns a writer to a buffer that streams may read at the same time.
func (r *recorder) locked(b *bytes.Buffer) io.Writer {
	return writerFunc(func(p []byte) (int, error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		return b.Write(p)
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// streams returns what was sent over each connection.
func (r *recorder) streams() (all [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, sent := range r.sent {
		all = append(all, bytes.Clone(sent.Bytes()))
	}
	return all
}

// errText returns the message of an error, or "" for nil.
func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
