package cluster

import (
	"encoding/json"
	"time"
)

// Meta is the node metadata that other members act on, for example to compute their share of a limit. It is sent when
// it changes, and costs nothing otherwise. Its encoding has at most 120 bytes.
type Meta struct {
	// WithoutRedis means that the node cannot use Redis at the moment, so it enforces its share of the rate limits
	// locally.
	WithoutRedis bool `json:"without_redis,omitempty"`
	// Draining means that the node is finishing its last requests, and will then leave.
	Draining bool `json:"draining,omitempty"`
	// ConfigHash is the hash of the running configuration, in at most 16 bytes.
	ConfigHash string `json:"config,omitempty"`
	// Rejected means that the node's configuration file is invalid, so it runs an earlier configuration.
	Rejected bool `json:"rejected,omitempty"`
	// Unreachable means that the node receives no gossip from the other members. It stays set if the node then loses
	// them all. The Peer sets it.
	Unreachable bool `json:"deaf,omitempty"` // short, because memberlist allows 512 bytes for all metadata
}

// protocolLevel is the version of the cluster protocol that this node advertises to the other members. A release that
// adds a format that older nodes cannot safely ignore raises the level, and uses the new format only once all members
// advertise that level.
const protocolLevel = 1

// SetMeta calls change to modify this node's metadata, and publishes the result if it differs. change must not block.
func (p *Peer) SetMeta(change func(*Meta)) {
	if p.table.changeMeta(change) {
		p.publishMeta()
	}
}

// publishMeta sends this node's metadata directly to each member, and also gossips it for the members that this node
// cannot reach. Gossip alone loses updates when many nodes publish at once, as at the start of a Redis outage: the
// broadcast queue in memberlist v0.7.0 reuses its IDs, so one node's update can replace another node's update of the
// same length.
func (p *Peer) publishMeta() {
	p.metaMu.Lock()
	defer p.metaMu.Unlock()

	s := p.instance.Load()
	if s == nil || p.needsRebind.Load() {
		return
	}

	// Queue the update for gossip without waiting until it is sent. The error is only the expected timeout.
	_ = s.list.UpdateNode(time.Nanosecond)

	msg, _ := json.Marshal(metaMessage{Name: p.Name(), Meta: p.ownMeta()}) // cannot fail
	p.Send(p.Names(), metaTopic, msg)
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

// metaMessage is a message of metaTopic.
type metaMessage struct {
	Name string   `json:"name"` // the sender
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
	Started  int64  `json:"started"`  // when the process started, according to its own clock, in Unix nanoseconds
	Version  string `json:"version"`  // version of the binary
	Protocol uint8  `json:"protocol"` // see protocolLevel
	Revision uint32 `json:"revision"` // counts changes, so that an update that arrives late is ignored
	Meta
}

func (m wireMeta) encode() []byte {
	out, _ := json.Marshal(m) // cannot fail
	return out
}

// decodeMeta decodes a member's metadata. It returns the zero value if data is malformed.
func decodeMeta(data []byte) (m wireMeta) {
	if json.Unmarshal(data, &m) != nil {
		return wireMeta{}
	}
	return m
}
