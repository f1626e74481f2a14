package cluster

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/memberlist"
)

// maxClockOffset is the clock skew above which a member is reported. Conflicting changes to shared state are resolved
// by their timestamps, so a wrong clock lets an older change win.
const maxClockOffset = 5 * time.Second

// AckPayload implements [memberlist.PingDelegate]. It returns this node's time in Unix milliseconds, which memberlist
// adds to the response to a probe, so that the prober can detect clock skew.
func (d delegate) AckPayload() []byte {
	d.p.wasReached.Store(true)
	return binary.AppendVarint(nil, d.p.table.now().UnixMilli())
}

// NotifyPingComplete implements [memberlist.PingDelegate]. It estimates a member's clock offset from the time in its
// response to a probe, and logs when skew appears or disappears. As in NTP, the estimate is off by at most half of the
// round trip.
func (d delegate) NotifyPingComplete(n *memberlist.Node, roundTrip time.Duration, payload []byte) {
	d.p.wasReached.Store(true)

	theirMillis, size := binary.Varint(payload)
	if size <= 0 {
		return
	}

	// The member read its clock about half a round trip ago.
	ourTime := d.p.table.now().Add(-roundTrip / 2)
	offset := time.UnixMilli(theirMillis).Sub(ourTime)
	if offset.Abs() <= maxClockOffset {
		offset = 0
	}
	offset = offset.Round(time.Second)

	before, known := d.p.table.setClockOffset(n.Name, offset)
	switch {
	case known && before == 0 && offset != 0:
		d.p.limitedLog.Warn().Str("peer", n.Name).Int64("offset_s", int64(offset/time.Second)).
			Msg("node clock is skewed")
	case before != 0 && offset == 0:
		d.p.limitedLog.Info().Str("peer", n.Name).Msg("node clock is back in sync")
	}
}

// setClockOffset records a member's clock offset, and returns the previous one. known is false if name is not a member.
func (t *memberTable) setClockOffset(name string, offset time.Duration) (before time.Duration, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e, known := t.known[name]
	before = e.member.ClockOffset
	if known && before != offset {
		e.member.ClockOffset = offset
		t.known[name] = e
		t.publishLocked()
	}
	return before, known
}

// largestClockOffset returns the largest absolute [Member.ClockOffset].
func (t *memberTable) largestClockOffset() (largest time.Duration) {
	for _, m := range t.current.Load().members {
		largest = max(largest, m.ClockOffset.Abs())
	}
	return largest
}
