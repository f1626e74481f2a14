package replicated

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	// pageSize is the size in bytes at which a page of entries ends. It fits the open connections between members.
	pageSize = 48 << 10
	// A pull asks again after pageTimeout without a page. It ends after pullTimeout without one, or when
	// the member is gone.
	pageTimeout, pullTimeout = time.Second, 30 * time.Second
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

// pullState is a pull that is not complete.
type pullState struct {
	next       cursor
	progressAt time.Time // when it started or last received a page
	askedAt    time.Time // zero: it waits for another pull
}

// isLong reports whether the pull has more than one page, and can load the map.
func (p pullState) isLong() bool { return p.next.wasLoaded && p.next != cursor{wasLoaded: true} }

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
		id := r.Uvarint()
		hasAll := true
		for r.More() {
			m := g.findMap(r.Bytes())
			e := decodeEntry(r.Element())
			hasAll = m != nil && e != nil && m.merge(e) && hasAll
		}
		if id != 0 && hasAll && r.Err() == nil {
			g.options.Send([]string{from}, binary.AppendUvarint(g.newMessage(kindConfirm), id))
		}
	case kindConfirm:
		g.confirm(r.Uvarint(), from)
	case kindDigests:
		for r.More() {
			m := g.findMap(r.Bytes())
			theirs := readDigests(r)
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

// pull asks a member for the page at a cursor, of the ranges in which its map differs.
func (g *Group) pull(m *Map, from string, at cursor) {
	key := pullKey{m, from}
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if p := g.pulls[key]; p.isLong() && at == (cursor{wasLoaded: true}) {
		g.askLocked(key, p, now) // new digests do not restart it
	} else {
		g.askLocked(key, pullState{next: at, progressAt: now}, now)
	}
}

// askLocked asks for the next page, unless an earlier request is outstanding. A node that joins meets all members at
// once, and must not fetch a large map from each of them. So only one long pull of a map runs at a time.
func (g *Group) askLocked(key pullKey, p pullState, now time.Time) {
	g.pulls[key] = p
	for otherKey, other := range g.pulls {
		isRunning := otherKey.m == key.m && other.isLong() && now.Sub(other.askedAt) < pageTimeout && now.Sub(other.progressAt) < pageTimeout
		if p.isLong() && isRunning {
			return
		}
	}
	p.askedAt = now
	g.pulls[key] = p
	message := appendCursor(wire.AppendBytes(g.newMessage(kindPull), key.m.options.Name), p.next)
	g.options.Send([]string{key.from}, appendDigests(message, key.m))
}

// resumePulls asks again for pages that were lost, and starts the pulls that have waited. It returns the maps with
// pulls that are not complete.
func (g *Group) resumePulls() (incomplete map[*Map]bool) {
	now, members, incomplete := time.Now(), g.options.Members(), map[*Map]bool{}
	g.mu.Lock()
	defer g.mu.Unlock()
	for key, p := range g.pulls {
		silence := now.Sub(p.progressAt)
		if silence > pullTimeout || (silence > 3*pageTimeout && !slices.Contains(members, key.from)) {
			delete(g.pulls, key)
			continue
		}
		incomplete[key.m] = true
		if now.Sub(p.askedAt) >= pageTimeout {
			g.askLocked(key, p, now)
		}
	}
	for _, m := range g.maps {
		if !incomplete[m] {
			m.isBehind.Store(false)
		}
	}
	return incomplete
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
			if len(entries) > 0 && len(entries)+e.size() > pageSize {
				break page
			}
			entries = wire.AppendBytes(entries, e.encode())
			at.after = e.Key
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
	if r.Err() == nil && next.wasLoaded && !g.options.Store.HasWrongKey() { // then the member has missed a rotation too
		m.loaded.Store(true)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.pulls, pullKey{m, from})
}

// CatchUp returns when [Group.Run] has tried Redis once, and this node has fetched what the members have announced so
// far. If ctx ends first, the maps that lack something do not count as loaded until they have it.
func (g *Group) CatchUp(ctx context.Context) {
	select {
	case <-g.tried:
	case <-ctx.Done():
	}
	for m := range g.awaitPulls(ctx) {
		m.isBehind.Store(true)
	}
}

// Refresh fetches what the live members and Redis have, so that the caller can tell a missing entry from one that has
// not arrived yet. It fails if Redis does not answer or, without Redis, if there is no member or any node is missing.
func (g *Group) Refresh(ctx context.Context) error {
	others := g.others()
	for _, member := range others {
		for _, m := range g.maps {
			g.pull(m, member, cursor{wasLoaded: true})
		}
	}

	pullCtx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	incomplete := g.awaitPulls(pullCtx)

	if g.options.Store != nil {
		return g.Reconcile(ctx)
	}

	// Any two nodes can make a change durable, so even a majority may not know of it.
	reachable := len(others) + 1
	if g.options.Expected != nil && reachable < g.options.Expected() {
		return fmt.Errorf("only %d of %d nodes can be reached", reachable, g.options.Expected())
	}
	if len(others) == 0 || len(incomplete) > 0 {
		return errors.New("not all nodes have answered")
	}

	return nil
}

// awaitPulls waits until all pulls are complete or ctx ends, and returns the maps with pulls that are not complete.
func (g *Group) awaitPulls(ctx context.Context) (incomplete map[*Map]bool) {
	for incomplete = g.resumePulls(); len(incomplete) > 0 && ctx.Err() == nil; incomplete = g.resumePulls() {
		time.Sleep(5 * time.Millisecond)
	}
	return incomplete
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
