package cluster

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If one state cannot be encoded or merged, the others are still synced.
func TestAntiEntropySkipsFailingStates(t *testing.T) {
	t.Parallel()
	a := start(t, Options{Name: "a"})
	b := start(t, Options{Name: "b"})
	a.AddState("1-broken", &blob{fail: errors.New("boom")})
	a.AddState("2-unknown-to-b", &blob{})
	a.AddState("3-good", &blob{})
	a.AddState("4-refused", &blob{})
	good := &blob{}
	b.AddState("1-broken", &blob{})
	b.AddState("4-refused", &blob{fail: errors.New("boom")})
	b.AddState("3-good", good)
	b.dispatch(a.fullState())
	if diff := cmp.Diff([]string{"full"}, good.got); diff != "" {
		t.Errorf("merged differs (-want +got):\n%s", diff)
	}
}

func TestAddStatePanicsOnInvalidKey(t *testing.T) {
	t.Parallel()
	p := start(t, Options{Name: "a"})
	p.AddState("taken", &blob{})
	for _, key := range []string{"", "taken", string(make([]byte, 256))} {
		t.Run(testutil.CaseName(len(key), "bytes"), func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Errorf("AddState(%q) did not panic", key)
				}
			}()
			p.AddState(key, &blob{})
		})
	}
}

// The receive loop reuses its buffer and must not wait for a slow state.
func TestReceiveCopiesAndNeverBlocks(t *testing.T) {
	t.Parallel()
	p := start(t, options("a"))
	slow := &blob{hold: make(chan struct{})}
	p.AddState("k", slow)
	d := delegate{p: p}

	msg := appendEnvelope([]byte{wire.Version}, envelope{topic: "k", data: []byte("first")})
	d.NotifyMsg(msg)
	clear(msg)
	for range 2 * inboxSize {
		d.NotifyMsg([]byte{wire.Version})
	}
	if got := count(t, p.metrics.dropped); got < inboxSize-1 {
		t.Errorf("got %v dropped, want at least %d", got, inboxSize-1)
	}
	close(slow.hold)
	testutil.Eventually(t, "the first message is merged unchanged", func() bool { return slow.has("first") })
}

// Memory stays bounded however much a member sends, and each dropped message is counted.
func TestInboxIsBounded(t *testing.T) {
	t.Parallel()
	p := start(t, options("a"))
	slow := &blob{hold: make(chan struct{})}
	p.AddState("k", slow)
	d := delegate{p: p}
	large := appendEnvelope([]byte{wire.Version}, envelope{topic: "k", data: make([]byte, MaxMessageBytes)})
	for range 20 {
		d.NotifyMsg(large)
	}
	if got := p.inbox.bytes.Load(); got > maxInboxBytes {
		t.Errorf("%d bytes wait, want at most %d", got, maxInboxBytes)
	}
	if got := count(t, p.metrics.dropped); got < 16 {
		t.Errorf("got %v dropped, want most of 20", got)
	}
	close(slow.hold)
	testutil.Eventually(t, "all messages are merged", func() bool { return p.inbox.bytes.Load() == 0 })
	d.NotifyMsg([]byte{wire.Version, 1})
	testutil.Eventually(t, "malformed state is counted", func() bool {
		return count(t, p.metrics.rejected.WithLabelValues("state")) == 1
	})
}

// A message for one member causes no traffic to the others.
func TestSendReachesNamedMembersOnly(t *testing.T) {
	t.Parallel()
	peers, _, _ := startThree(t, fastGossip)
	var received [3]blob
	for i, p := range peers {
		p.AddState("k", &received[i])
	}
	peers[0].Send([]string{"node-2", "gone"}, "k", []byte("for node-2"))
	testutil.Eventually(t, "the member has the message", func() bool { return received[2].has("for node-2") })
	peers[0].Send([]string{"node-1"}, "k", []byte("for node-1"))
	testutil.Eventually(t, "the other member has the next one", func() bool { return received[1].has("for node-1") })
	if received[1].has("for node-2") {
		t.Error("a message reached a member that it was not for")
	}
}

func TestDecodeParts(t *testing.T) {
	t.Parallel()

	type testCase struct {
		in      []byte
		want    []envelope
		wantErr string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.in), func(t *testing.T) {
			t.Helper()
			got, err := decodeEnvelopes(test.in)
			if text := errText(err); text != test.wantErr {
				t.Errorf("%x: got error %q, want %q", test.in, text, test.wantErr)
			}
			if diff := cmp.Diff(test.want, got, cmp.AllowUnexported(envelope{})); diff != "" && err == nil {
				t.Errorf("%x: parts differ (-want +got):\n%s", test.in, diff)
			}
		})
	}

	two := []envelope{{"a", []byte("1")}, {"b", []byte{}}}
	whole := appendEnvelope(appendEnvelope([]byte{wire.Version}, two[0]), two[1])
	f(testCase{in: nil})
	f(testCase{in: []byte{wire.Version}})
	f(testCase{in: whole, want: two})
	f(testCase{in: whole[:len(whole)-1], wantErr: "message is truncated"})
	f(testCase{in: append([]byte{wire.Version + 1}, whole[1:]...), want: two})
	f(testCase{in: []byte{0, 1}, wantErr: "message has no version"})
	f(testCase{
		in:      []byte{wire.Version, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x01, 0},
		wantErr: "message is truncated",
	})
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func FuzzDecodeParts(f *testing.F) {
	f.Add(appendEnvelope([]byte{wire.Version}, envelope{topic: "k", data: []byte("data")}))
	f.Fuzz(func(t *testing.T, in []byte) {
		parts, err := decodeEnvelopes(in)
		if err != nil || len(parts) == 0 {
			return
		}
		out := []byte{wire.Version}
		for _, p := range parts {
			out = appendEnvelope(out, p)
		}
		again, err := decodeEnvelopes(out)
		if diff := cmp.Diff(parts, again, cmp.AllowUnexported(envelope{})); err != nil || diff != "" {
			t.Errorf("not the same after a round trip: %v\n%s", err, diff)
		}
	})
}
