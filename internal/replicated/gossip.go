package replicated

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	// pageSize is the size in bytes at which a page of entries ends. It fits the open connections between members.
	pageSize = 48 << 10
	// pullTimeout is how long a pull waits for its next page. If that was lost, the next exchange of digests resumes it.
	pullTimeout = 2 * time.Second
)

// Kinds of messages. After its kind, each message has the name of its sender.
const (
	kindChanges = iota + 1 // ID of the commit (0: no confirmation is needed); then pairs of map and entry
	kindConfirm            // ID of the commit
	kindDigests            // pairs of map and digests
	kindPull               // map, cursor, digests
	kindPage               // map, cursor of the next page; then entries
)

// cursor is the position of a pull. It travels with the messages, so the sender of the pages keeps no state.
type cursor struct {
	rangeIndex uint64 // ranges: the pull is complete
	after      string // the last key of this range that was sent
	// wasLoaded means that the sender's map was loaded for all pages so far.
	wasLoaded bool
}

type pullKey struct {
	m    *Map
	from string
}

type pullState struct {
	deadline time.Time
	isLong   bool // it has more than one page, from a member whose map is loaded
}

func (g *Group) newMessage(kind byte) []byte {
	return wire.AppendBytes([]byte{wire.Version, kind}, g.options.Self)
}

func (g *Group) encodeChanges(id uint64, changes []Change) []byte {
	out := binary.AppendUvarint(g.newMessage(kindChanges), id)
	for _, c := range changes {
		out = wire.AppendBytes(wire.AppendBytes(out, c.m.options.Name), c.entry.encode())
	}
	return out
}

// MarshalBinary returns the digests of all maps, for the periodic exchange with another member.
func (g *Group) MarshalBinary() ([]byte, error) {
	out := g.newMessage(kindDigests)
	for _, m := range g.maps {
		out = appendDigests(wire.AppendBytes(out, m.options.Name), m)
	}
	return out, nil
}

// Merge handles a message of another member. It ignores kinds and maps that it does not know.
func (g *Group) Merge(message []byte) error {
	r := wire.Open(message)
	switch kind, from := r.Uvarint(), string(r.Bytes()); kind {
	case kindChanges:
		id, hasAll := r.Uvarint(), true
		for r.More() {
			m, e := g.findMap(r.Bytes()), decodeEntry(r.Element())
			hasAll = m != nil && e != nil && m.merge(e) && hasAll
		}
		if id != 0 && hasAll && r.Err() == nil {
			g.options.Send([]string{from}, binary.AppendUvarint(g.newMessage(kindConfirm), id))
		}
	case kindConfirm:
		g.confirm(r.Uvarint(), from)
	case kindDigests:
		for r.More() {
			m, theirs := g.findMap(r.Bytes()), readDigests(r)
			if m != nil && r.Err() == nil && (theirs != m.currentDigests() || !m.IsLoaded()) {
				g.pull(m, from, cursor{wasLoaded: true})
			}
		}
	case kindPull:
		if m, at, theirs := g.findMap(r.Bytes()), readCursor(r), readDigests(r); m != nil && r.Err() == nil {
			g.options.Send([]string{from}, g.encodePage(m, at, &theirs))
		}
	case kindPage:
		if m := g.findMap(r.Bytes()); m != nil {
			g.mergePage(m, from, r)
		}
	}
	return r.Err()
}

// pull asks a member for the next page of the ranges in which its map differs.
func (g *Group) pull(m *Map, from string, at cursor) {
	now, isLong := time.Now(), at != cursor{wasLoaded: true}
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.pulls, func(_ pullKey, p pullState) bool { return now.After(p.deadline) })
	// A node that joins meets all members at once, and must not fetch a large map from each of them. So one long pull runs
	// at a time. It blocks the others only if it can load the map.
	key := pullKey{m, from}
	if !isLong && g.pulls[key].isLong {
		return // this member is being read already
	}
	for other, p := range g.pulls {
		if isLong && p.isLong && other.m == m && other != key {
			delete(g.pulls, key)
			return
		}
	}
	g.pulls[key] = pullState{deadline: now.Add(pullTimeout), isLong: isLong && at.wasLoaded}
	g.options.Send([]string{from}, appendDigests(appendCursor(wire.AppendBytes(g.newMessage(kindPull), m.options.Name), at), m))
}

// encodePage returns the entries after a cursor in the ranges whose digests differ.
func (g *Group) encodePage(m *Map, at cursor, theirs *[ranges]uint32) []byte {
	at.wasLoaded = at.wasLoaded && m.IsLoaded()
	var entries []byte
	own := m.currentDigests()
page:
	for ; at.rangeIndex < ranges; at.rangeIndex, at.after = at.rangeIndex+1, "" {
		if own[at.rangeIndex] == theirs[at.rangeIndex] {
			continue
		}
		for _, e := range m.inRange(int(at.rangeIndex)) {
			if e.Key <= at.after {
				continue
			}
			if len(entries) > 0 && len(entries)+len(e.Key)+len(e.Value) > pageSize {
				break page
			}
			entries, at.after = wire.AppendBytes(entries, e.encode()), e.Key
		}
	}
	return append(appendCursor(wire.AppendBytes(g.newMessage(kindPage), m.options.Name), at), entries...)
}

func (g *Group) mergePage(m *Map, from string, r *wire.Reader) {
	next := readCursor(r)
	var entries []*Entry
	for r.More() {
		if e := decodeEntry(r.Element()); e != nil {
			entries = append(entries, e)
		} else {
			r.Fail(errors.New("invalid entry"))
		}
	}
	m.merge(entries...)
	if r.Err() == nil && next.rangeIndex < ranges {
		g.pull(m, from, next)
		return
	}
	if r.Err() == nil && next.wasLoaded {
		m.loaded.Store(true)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.pulls, pullKey{m, from})
}

// CatchUp returns when [Group.Run] has tried Redis once, and this node has fetched what the members have announced so
// far, or when ctx ends.
func (g *Group) CatchUp(ctx context.Context) {
	select {
	case <-g.tried:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		g.mu.Lock()
		maps.DeleteFunc(g.pulls, func(_ pullKey, p pullState) bool { return time.Now().After(p.deadline) })
		inProgress := len(g.pulls)
		g.mu.Unlock()
		if inProgress == 0 {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// appendDigests appends an element with the index and the digest of each range that is not empty.
func appendDigests(out []byte, m *Map) []byte {
	var element []byte
	for i, digest := range m.currentDigests() {
		if digest != 0 {
			element = binary.AppendUvarint(binary.AppendUvarint(element, uint64(i)), uint64(digest))
		}
	}
	return wire.AppendBytes(out, element)
}

func readDigests(r *wire.Reader) (digests [ranges]uint32) {
	for element := r.Element(); element.More(); {
		i := element.Uvarint() % ranges
		digests[i] = uint32(element.Uvarint())
	}
	return digests
}

func appendCursor(out []byte, c cursor) []byte {
	out = wire.AppendBytes(binary.AppendUvarint(out, c.rangeIndex), c.after)
	if c.wasLoaded {
		return append(out, 1)
	}
	return append(out, 0)
}

func readCursor(r *wire.Reader) cursor {
	return cursor{rangeIndex: r.Uvarint(), after: string(r.Bytes()), wasLoaded: r.Uvarint() == 1}
}
