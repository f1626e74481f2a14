package cluster

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If one state cannot be encoded or merged, the others are still synced. States are sent in the order of their keys, so
// the good one comes after two that fail, and before a third. It must get "full", the state of each blob.
func TestAntiEntropySkipsFailingStates(t *testing.T) {
	t.Parallel()
	sender := startPeer(t, Options{Name: "sender"})
	sender.AddState("1-broken", &blob{fail: errors.New("cannot encode")})
	sender.AddState("2-unknown-to-receiver", &blob{})
	sender.AddState("3-good", &blob{})
	sender.AddState("4-refused", &blob{})

	good := &blob{}
	receiver := startPeer(t, Options{Name: "receiver"})
	receiver.AddState("1-broken", &blob{})
	receiver.AddState("4-refused", &blob{fail: errors.New("cannot merge")})
	receiver.AddState("3-good", good)

	receiver.dispatch(sender.fullState())

	if diff := cmp.Diff([]string{"full"}, good.got); diff != "" {
		t.Errorf("what the good state has merged differs (-want +got):\n%s", diff)
	}
}

// The metric only says that a message was rejected. The operator needs the log to learn why.
func TestMalformedMessageIsLogged(t *testing.T) {
	t.Parallel()
	peer, logs := startWithLog(t, Options{Name: "a"})
	truncated := []byte{wire.Version, 1} // announces a topic of one byte, and ends

	peer.dispatch(truncated)

	if logs.Line(`"level":"warn"`, "cannot decode shared state", `"error":`, `"bytes":2`) == "" {
		t.Errorf("want a warning with the error and the size of the message, got the log:\n%s", logs)
	}
}

func TestAddStatePanicsOnInvalidKey(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, Options{Name: "a"})
	peer.AddState("taken", &blob{})

	tooLong := string(make([]byte, 256)) // more than maxTopic, which is 255
	for _, key := range []string{"", "taken", tooLong} {
		t.Run(testutil.CaseName(len(key), "bytes"), func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Errorf("AddState(%q) did not panic", key)
				}
			}()
			peer.AddState(key, &blob{})
		})
	}
}

// The receive loop reuses its buffer and must not wait for a slow state.
func TestReceiveCopiesAndNeverBlocks(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, peerOptions("a"))
	slow := &blob{hold: make(chan struct{})}
	peer.AddState("k", slow)
	receiver := delegate{p: peer}

	// The first message blocks in Merge, and its buffer is overwritten.
	msg := appendEnvelope([]byte{wire.Version}, envelope{topic: "k", data: []byte("first")})
	receiver.NotifyMsg(msg)
	clear(msg)

	// Of twice as many messages as the inbox holds (inboxSize), half are dropped, or one more if the first message is
	// still in the inbox. The -1 is slack.
	for range 2 * inboxSize {
		receiver.NotifyMsg([]byte{wire.Version})
	}
	if got := counterValue(t, peer.metrics.dropped); got < inboxSize-1 {
		t.Errorf("got %v dropped, want at least %d", got, inboxSize-1)
	}

	close(slow.hold)
	testutil.Eventually(t, "the first message is merged unchanged", func() bool { return slow.has("first") })
}

// Memory stays bounded however much a member sends, and each dropped message is counted.
func TestInboxIsBounded(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, peerOptions("a"))
	slow := &blob{hold: make(chan struct{})}
	peer.AddState("k", slow)
	receiver := delegate{p: peer}

	// While Merge is blocked, 20 messages of just over 4 MiB arrive. Merge holds at most one of them, and the inbox of
	// 16 MiB (maxInboxBytes) has room for three. So at least 20 - 1 - 3 = 16 are dropped.
	large := appendEnvelope([]byte{wire.Version}, envelope{topic: "k", data: make([]byte, MaxMessageBytes)})
	for range 20 {
		receiver.NotifyMsg(large)
	}
	if got := peer.inbox.bytes.Load(); got > maxInboxBytes {
		t.Errorf("%d bytes wait, want at most %d", got, maxInboxBytes)
	}
	if got := counterValue(t, peer.metrics.dropped); got < 16 {
		t.Errorf("got %v dropped, want at least 16 of 20", got)
	}

	close(slow.hold)
	testutil.Eventually(t, "all messages are merged", func() bool { return peer.inbox.bytes.Load() == 0 })

	// The inbox accepts messages again. This one is truncated, so the count of rejections shows that it was read.
	receiver.NotifyMsg([]byte{wire.Version, 1})
	testutil.Eventually(t, "malformed state is counted", func() bool {
		return counterValue(t, peer.metrics.rejected.WithLabelValues("state")) == 1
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

	peers[0].Send([]string{"node-2", "gone"}, "k", []byte("for node-2")) // "gone" is no member, and is skipped
	testutil.Eventually(t, "the member has the message", func() bool { return received[2].has("for node-2") })

	// Messages to one member share a connection. So once node-1 has this one, it would also have the first.
	peers[0].Send([]string{"node-1"}, "k", []byte("for node-1"))
	testutil.Eventually(t, "the other member has the next one", func() bool { return received[1].has("for node-1") })
	if received[1].has("for node-2") {
		t.Error("a message reached a member that it was not for")
	}
}

// A message is a version byte and any number of envelopes. Each is a topic and data, both with their length in front.
func TestDecodeEnvelopes(t *testing.T) {
	t.Parallel()
	envelopes := []envelope{{topic: "a", data: []byte("1")}, {topic: "b", data: []byte{}}}
	message := []byte{wire.Version}
	for _, e := range envelopes {
		message = appendEnvelope(message, e)
	}

	tests := []struct {
		name    string
		message []byte
		want    []envelope
		wantErr string
	}{
		{name: "nothing"},
		{name: "only the version", message: []byte{wire.Version}},
		{name: "two envelopes", message: message, want: envelopes},
		// A later version is read like this one, so that releases can be mixed.
		{name: "a later version", message: append([]byte{wire.Version + 1}, message[1:]...), want: envelopes},
		{name: "the last byte is missing", message: message[:len(message)-1], wantErr: "message is truncated"},
		{name: "version 0", message: []byte{0, 1}, wantErr: "message has no version"},
		{
			name:    "the largest varint as a length",
			message: []byte{wire.Version, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x01, 0},
			wantErr: "message is truncated",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, err := decodeEnvelopes(test.message)

			if errText(err) != test.wantErr {
				t.Errorf("%x: got the error %v, want %q", test.message, err, test.wantErr)
			}
			if diff := cmp.Diff(test.want, got, cmp.AllowUnexported(envelope{})); err == nil && diff != "" {
				t.Errorf("%x: envelopes differ (-want +got):\n%s", test.message, diff)
			}
		})
	}
}

// Whatever can be decoded stays the same when it is encoded and decoded again.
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
