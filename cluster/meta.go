package cluster

import (
	"encoding/json"
	"time"
)

// Meta is the node metadata that other members act on, for example to compute their share of a limit. It is sent when
// it changes, and costs nothing otherwise. Its encoding has at most 100 bytes.
type Meta struct {
	WithoutRedis bool   `json:"without_redis,omitempty"` // it enforces its share of the rate limits alone
	Draining     bool   `json:"draining,omitempty"`      // it finishes its last requests, and then leaves
	ConfigHash   string `json:"config,omitempty"`        // hash of the running configuration, at most 16 bytes
	Rejected     bool   `json:"rejected,omitempty"`      // its file is invalid, so it runs an earlier configuration
}

// protocolLevel tells the other members which formats this node understands. A release raises it when it adds something
// that older nodes must not ignore, and uses the addition only once all members have that level.
const protocolLevel = 1

// SetMeta changes the metadata of this node. The function must not block.
func (p *Peer) SetMeta(change func(*Meta)) {
	if p.table.changeMeta(change) {
		p.publishMeta()
	}
}

// publishMeta sends the metadata to each member, and gossips it for those that this node cannot reach. Gossip alone
// loses updates when all nodes lose Redis at once: the broadcast queue of memberlist v0.7.0 reuses its IDs, so one
// update can replace another node's of the same length.
func (p *Peer) publishMeta() {
	p.metaMu.Lock()
	defer p.metaMu.Unlock()
	if s := p.instance.Load(); s != nil && !p.needsRebind.Load() {
		_ = s.list.UpdateNode(time.Nanosecond)                                 // fails only because it does not wait for the broadcast
		msg, _ := json.Marshal(metaMessage{Name: p.Name(), Meta: p.ownMeta()}) // cannot fail
		p.Send(p.Names(), metaTopic, msg)
	}
}

func (p *Peer) ownMeta() wireMeta {
	meta, revision := p.table.ownMeta()
	return wireMeta{
		Started:  p.started.UnixNano(),
		Version:  p.options.Version,
		Protocol: protocolLevel,
		Revision: revision,
		Meta:     meta,
	}
}

type metaMessage struct {
	Name string   `json:"name"` // of the sender
	Meta wireMeta `json:"meta"`
}

func (p *Peer) receiveMeta(msg []byte) error {
	var m metaMessage
	if err := json.Unmarshal(msg, &m); err != nil {
		return err
	}
	p.table.recordMeta(m.Name, m.Meta)
	return nil
}

// wireMeta is the metadata that memberlist distributes with each member. It is JSON, so that later releases
// can add fields.
type wireMeta struct {
	Started  int64  `json:"started"`  // start of the process by its own clock, in Unix nanoseconds
	Version  string `json:"version"`  // version of the binary
	Protocol uint8  `json:"protocol"` // see protocolLevel
	Revision uint32 `json:"revision"` // counts the changes, because messages and gossip overtake each other
	Meta
}

func (m wireMeta) encode() []byte {
	out, _ := json.Marshal(m) // cannot fail
	return out
}

// decodeMeta returns empty metadata if data is malformed.
func decodeMeta(data []byte) (m wireMeta) {
	if json.Unmarshal(data, &m) != nil {
		return wireMeta{}
	}
	return m
}
