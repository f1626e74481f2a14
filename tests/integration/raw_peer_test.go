package integration

import (
	"bytes"
	"encoding/binary"
	"io"
	"log"
	"slices"
	"sync"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This file has its own encoder and constants, so that a change of the gateway's formats does not change the tests.

// Kinds of messages with the topic "maps".
const kindChanges, kindConfirm, kindDigests, kindPull, kindPage = 1, 2, 3, 4, 5

const laterField = "a later field"

// encode writes numbers as varints, and strings and bytes with their length.
func encode(values ...any) (out []byte) {
	for _, value := range values {
		switch v := value.(type) {
		case int:
			out = binary.AppendUvarint(out, uint64(v))
		case string:
			out = append(binary.AppendUvarint(out, uint64(len(v))), v...)
		case []byte:
			out = append(binary.AppendUvarint(out, uint64(len(v))), v...)
		}
	}
	return out
}

// decoder reads what encode writes.
type decoder []byte

// number reads a varint.
func (d *decoder) number() int {
	n, size := binary.Uvarint(*d)
	*d = (*d)[size:]
	return int(n)
}

// bytes reads a length and that many bytes.
func (d *decoder) bytes() []byte {
	n := d.number()
	data := (*d)[:n:n]
	*d = (*d)[n:]
	return data
}

// fromTheFuture returns a message with a higher version, and with another field wherever a release may add one.
func fromTheFuture(message []byte) []byte {
	extend := func(element []byte) []byte { return append(element, encode(laterField)...) }
	out := encode(2)
	for envelopes := decoder(message[1:]); len(envelopes) > 0; {
		topic := string(envelopes.bytes())
		data := envelopes.bytes()
		d := decoder(data[1:])
		next := encode(2)

		switch topic {
		case "maps":
			kind := d.number()
			next = append(next, encode(kind, d.bytes())...)
			switch kind {
			case kindChanges:
				next = append(next, encode(d.number())...)
				for len(d) > 0 {
					next = append(next, encode(d.bytes(), extend(d.bytes()))...)
				}
			case kindPage:
				next = append(next, encode(d.bytes(), d.number(), d.bytes(), d.number())...)
				for len(d) > 0 {
					next = append(next, encode(extend(d.bytes()))...)
				}
			case kindDigests:
				next = slices.Concat(next, encode("a later map", encode(0, 1)), d)
			default:
				next = extend(append(next, d...))
			}
		case "breakers":
			for len(d) > 0 {
				next = append(next, encode(extend(d.bytes()))...)
			}
		case "cache":
			next = extend(append(next, d...))
		default: // JSON
			next = bytes.Replace(data, []byte("{"), []byte(`{"later":[1],`), 1)
			next = bytes.Replace(next, []byte("[1],}"), []byte("[1]}"), 1) // the object was empty
		}
		out = append(out, encode(topic, next)...)
	}
	return out
}

// rawPeer is a member that sends bytes to one node, and keeps what it receives. It confirms all changes.
type rawPeer struct {
	name, meta string
	list       *memberlist.Memberlist
	node       memberlist.Node

	mu       sync.Mutex // guards the fields below
	messages [][]byte
	state    []byte // the node's last full state
}

// startRawPeer starts a peer with this name and metadata, and returns when it is a member of the node's cluster.
func startRawPeer(t *testing.T, node *harness.Node, name, meta string) *rawPeer {
	t.Helper()
	peer := &rawPeer{name: name, meta: meta}
	conf := memberlist.DefaultLANConfig()
	keys := new(transport.Keyring)
	conf.Name = name
	conf.Label = "gateway"
	conf.Delegate = peer
	conf.Logger = log.New(io.Discard, "", 0)
	conf.BindAddr = "127.0.0.1"
	conf.AdvertiseAddr = "127.0.0.1"
	conf.BindPort = 0
	conf.EnableCompression = false
	conf.ProbeInterval = 0 // a busy machine must not make it suspect the node

	_, err := keys.Replace(transport.Keys{"one-key-for-all-nodes"})
	if err == nil {
		conf.Transport, err = transport.Listen(conf, keys, func(_, _ string) {}, func() {})
	}
	if err == nil {
		peer.list, err = memberlist.Create(conf)
	}
	if err == nil {
		t.Cleanup(func() { _ = peer.list.Shutdown() })
		_, err = peer.list.Join([]string{node.Cluster().Own().Address})
	}
	if err != nil {
		t.Fatal(err)
	}

	members := peer.list.Members()
	other := slices.IndexFunc(members, func(m *memberlist.Node) bool { return m.Name != name })
	peer.node = *members[other]
	testutil.Eventually(t, "the node has two members", func() bool { return len(node.Cluster().Members) == 2 })
	return peer
}

// join runs a push/pull, and returns the node's full state.
func (p *rawPeer) join(t *testing.T) []byte {
	t.Helper()
	if _, err := p.list.Join([]string{p.node.Address()}); err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state
}

// send sends a message to the node. It ignores errors, because the tests check the effect.
func (p *rawPeer) send(message []byte) { _ = p.list.SendBestEffort(&p.node, message) }

// pull asks for the first page of a map.
func (p *rawPeer) pull(name string) {
	p.send(encode(1, "maps", encode(1, kindPull, p.name, name, 0, "", 1, "")))
}

// received returns the messages that the node has sent so far.
func (p *rawPeer) received() [][]byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.messages)
}

// find returns the first message about maps that has a kind and contains a text after its sender, or nil.
func (p *rawPeer) find(kind int, text string) []byte {
	for _, message := range p.received() {
		if got, rest := openMapsMessage(message); got == kind && bytes.Contains(rest, []byte(text)) {
			return message
		}
	}
	return nil
}

// await waits until the node has sent a message about maps of this kind that contains text, and returns it.
func (p *rawPeer) await(t *testing.T, what string, kind int, text string) []byte {
	t.Helper()
	testutil.Eventually(t, what, func() bool { return p.find(kind, text) != nil })
	return p.find(kind, text)
}

// openMapsMessage returns the kind of a message and what follows its sender. The kind is 0 for other topics.
func openMapsMessage(message []byte) (kind int, rest decoder) {
	envelope := decoder(message[1:])
	if string(envelope.bytes()) != "maps" {
		return 0, nil
	}

	rest = envelope.bytes()[1:]
	kind = rest.number()
	rest.bytes()
	return kind, rest
}

// NotifyMsg keeps a message, and confirms it if it is a change of a map.
func (p *rawPeer) NotifyMsg(message []byte) {
	p.mu.Lock()
	p.messages = append(p.messages, bytes.Clone(message))
	p.mu.Unlock()

	if kind, rest := openMapsMessage(message); kind == kindChanges {
		p.send(encode(1, "maps", encode(1, kindConfirm, p.name, rest.number())))
	}
}

// MergeRemoteState keeps the node's full state.
func (p *rawPeer) MergeRemoteState(state []byte, _ bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state = bytes.Clone(state)
}

func (p *rawPeer) NodeMeta(int) []byte             { return []byte(p.meta) }
func (p *rawPeer) LocalState(bool) []byte          { return nil }
func (p *rawPeer) GetBroadcasts(int, int) [][]byte { return nil }
