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
	ConfigHash   string `json:"config,omitempty"`        // of the running configuration, at most 16 bytes
	Rejected     bool   `json:"rejected,omitempty"`      // its configuration file is invalid, so it still runs an earlier one
}

// SetMeta changes the metadata of this node. The function must not block.
func (p *Peer) SetMeta(change func(*Meta)) {
	if p.table.changeMeta(change) {
		p.publishMeta()
	}
}

func (p *Peer) publishMeta() {
	p.metaMu.Lock()
	defer p.metaMu.Unlock()
	if s := p.instance.Load(); s != nil && !p.needsRebind.Load() {
		_ = s.list.UpdateNode(time.Nanosecond) // the error is that the others do not know it yet
	}
}

// wireMeta is the metadata that memberlist distributes with each member. It is JSON, so that later releases can add fields.
type wireMeta struct {
	Started int64  `json:"started"` // start of the process by its own clock, in Unix nanoseconds
	Version string `json:"version"` // of the program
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
