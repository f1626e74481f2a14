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
	// pageSize is the size of a page of entries in bytes, unless a single entry is larger. A page of this size can be
	// sent over the connections that members keep open.
	pageSize = 48 << 10

	// pageTimeout is how long a pull waits for a page before it asks again.
	pageTimeout = time.Second
	// pullTimeout is how long a pull can go without a page before it is abandoned.
	pullTimeout = 30 * time.Second
	// goneTimeout replaces pullTimeout if the member that sends the pages has left or failed.
	goneTimeout = 3 * pageTimeout
)

// These are the kinds of messages. Each message has its kind, the name of its sender, and then the fields listed here.
const (
	kindChanges = iota + 1 // the ID of the commit, or 0 if it needs no confirmation; then pairs of map and entry
	kindConfirm            // the ID of the commit
	kindDigests            // pairs of map and digests
	kindPull               // map, cursor, digests
	kindPage               // map, the cursor of the next page; then entries
)

// cursor is how far a pull has got. A pull fetches, page by page, the ranges of a map that differ from another member's
// copy. The cursor travels with each request and page, so the sender of the pages keeps no state.
type cursor struct {
	// rangeIndex is the key range at which the next page begins. When the pull is complete, it equals the constant
	// ranges.
	rangeIndex uint64
	// after is the last key already sent from that range. The next page continues with the keys that sort after it.
	after string
	// source is the least that could be said of the sender's map when it sent each of the pages so far. If that is
	// still sourceLoaded at the last page, the receiver's map becomes loaded too.
	source source
}

// source says how complete a member's map is. The numbers are sent in messages.
type source uint64

const (
	sourcePartial  source = 0 // it may lack any entry
	sourceLoaded   source = 1 // see [Map.IsLoaded]
	sourceRestored source = 2 // it is not loaded, but has all that the member knew before it restarted
)

// weaken returns what can be said of the pages so far, once a page of m is added to them.
func (s source) weaken(m *Map) source {
	switch {
	case s != sourceLoaded && s != sourceRestored:
		return sourcePartial
	case m.IsLoaded():
		return s
	case m.group.disk.restored.Nodes > 0:
		return sourceRestored
	default:
		return sourcePartial
	}
}

// firstPage returns the cursor with which a pull begins.
func firstPage() cursor { return cursor{source: sourceLoaded} }

// pullKey identifies a pull by the map and the member that sends the pages.
type pullKey struct {
	m    *Map
	from string
}

// pullState is the state of a pull that is not complete.
type pullState struct {
	next       cursor
	progressAt time.Time // when the pull started or last received a page
	askedAt    time.Time // when it last asked for the next page, or zero while it waits for another pull
}

// isMultiPage reports whether the pull is past its first page, and all its pages came from a loaded map. Such a pull is
// worth continuing instead of restarting, because completing it loads this node's map.
func (p pullState) isMultiPage() bool { return p.next.source == sourceLoaded && p.next != firstPage() }

// isRunning reports whether the pull has both made progress and asked for a page within the last pageTimeout.
func (p pullState) isRunning(now time.Time) bool {
	return now.Sub(p.askedAt) < pageTimeout && now.Sub(p.progressAt) < pageTimeout
}

// newMessage returns the header of a message: the wire version, the kind and this node's name.
func (g *Group) newMessage(kind byte) []byte {
	return wire.AppendBytes([]byte{wire.Version, kind}, g.options.Self)
}

// encodeChanges returns the message for a commit. If id is 0, the members do not confirm it.
func (g *Group) encodeChanges(id uint64, changes []Change) []byte {
	out := binary.AppendUvarint(g.newMessage(kindChanges), id)
	for _, c := range changes {
		out = wire.AppendBytes(out, c.m.options.Name)
		out = wire.AppendBytes(out, c.entry.encode())
	}
	return out
}

// MarshalBinary returns the digests of all maps, for the periodic exchange with another member.
func (g *Group) MarshalBinary() ([]byte, error) {
	out := g.newMessage(kindDigests)
	for _, m := range g.maps {
		out = wire.AppendBytes(out, m.options.Name)
		out = appendDigests(out, m)
	}
	return out, nil
}

// Merge handles a message from another member. It ignores kinds of messages and maps that it does not know, and returns
// an error if the message is malformed.
func (g *Group) Merge(message []byte) error {
	r := wire.Open(message)
	kind := r.Uvarint()
	from := string(r.Bytes())

	switch kind {
	case kindChanges:
		g.mergeChanges(from, r)

	case kindConfirm:
		g.confirm(r.Uvarint(), from)

	case kindDigests:
		g.compareDigests(from, r)

	case kindPull:
		name := r.Bytes()
		at := readCursor(r)
		theirs := readDigests(r)
		if r.Err() == nil {
			g.options.Send([]string{from}, g.encodePage(name, at, &theirs))
		}

	case kindPage:
		m := g.findMap(r.Bytes())
		if m != nil {
			g.mergePage(m, from, r)
		}
	}

	return r.Err()
}

// mergeChanges applies the changes of a member's commit. It confirms the commit only if it could apply all of them,
// and after it has tried to save them.
func (g *Group) mergeChanges(from string, r *wire.Reader) {
	id := r.Uvarint()

	hasAll := true
	for r.More() {
		m := g.findMap(r.Bytes())
		e := decodeEntry(r.Element())
		if m == nil || e == nil {
			hasAll = false
			continue
		}

		isMerged := m.merge(e)
		hasAll = hasAll && isMerged
	}

	if id == 0 || !hasAll || r.Err() != nil {
		return
	}

	confirm := func() { g.options.Send([]string{from}, binary.AppendUvarint(g.newMessage(kindConfirm), id)) }
	if g.options.Disk == nil {
		confirm()
		return
	}

	// Gossip must not wait for the disk. Neither must the commit wait long for it, because the changes are in effect.
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), commitTimeout/2)
		defer cancel()

		_ = g.Save(ctx) // saveRegularly tries again, and logs the error
		confirm()
	}()
}

// compareDigests reads a member's digests, and pulls each map that differs from the member's or is not loaded yet.
func (g *Group) compareDigests(from string, r *wire.Reader) {
	for r.More() {
		m := g.findMap(r.Bytes())
		theirs := readDigests(r)
		if m == nil || r.Err() != nil {
			continue
		}

		if theirs != m.currentDigests() || !m.IsLoaded() {
			g.pull(m, from, firstPage())
		}
	}
}

// pull starts or continues fetching m from a member, by requesting the page at a cursor. The member sends only the
// ranges in which its map differs.
func (g *Group) pull(m *Map, from string, at cursor) {
	key := pullKey{m: m, from: from}
	now := time.Now()

	g.mu.Lock()
	defer g.mu.Unlock()

	// Each exchange of digests requests the first page again. If a pull of several pages is under way, keep its cursor
	// instead of starting over.
	state := g.pulls[key]
	keepsPosition := state.isMultiPage() && at == firstPage()
	if !keepsPosition {
		state = pullState{next: at, progressAt: now}
	}
	g.askLocked(key, state, now)
}

// askLocked stores the state of a pull and asks for its next page.
//
// Only one multi-page pull per map has a request outstanding at a time, so askLocked sends nothing while any is
// running, including this one. A node that joins starts a pull from every member, and would otherwise fetch a large map
// from each of them. resumePulls asks again later.
func (g *Group) askLocked(key pullKey, state pullState, now time.Time) {
	g.pulls[key] = state

	if state.isMultiPage() {
		for otherKey, other := range g.pulls {
			if otherKey.m == key.m && other.isMultiPage() && other.isRunning(now) {
				return
			}
		}
	}

	state.askedAt = now
	g.pulls[key] = state

	message := wire.AppendBytes(g.newMessage(kindPull), key.m.options.Name)
	message = appendCursor(message, state.next)
	message = appendDigests(message, key.m)
	g.options.Send([]string{key.from}, message)
}

// resumePulls repeats the requests for pages that have not arrived, continues the pulls that askLocked has held back,
// and abandons pulls that make no progress. It returns the maps that still have incomplete pulls, and clears isBehind
// on all others.
func (g *Group) resumePulls() (incomplete map[*Map]bool) {
	now := time.Now()
	members := g.options.Members()
	incomplete = map[*Map]bool{}

	g.mu.Lock()
	defer g.mu.Unlock()

	for key, state := range g.pulls {
		silence := now.Sub(state.progressAt)
		isMemberGone := silence > goneTimeout && !slices.Contains(members, key.from)
		if silence > pullTimeout || isMemberGone {
			delete(g.pulls, key)
			continue
		}

		incomplete[key.m] = true
		if now.Sub(state.askedAt) >= pageTimeout {
			g.askLocked(key, state, now)
		}
	}

	for _, m := range g.maps {
		if !incomplete[m] {
			m.isBehind.Store(false)
		}
	}

	return incomplete
}

// encodePage returns the response to a pull: up to pageSize bytes of entries, starting at the cursor, and the cursor of
// the next page. It skips the ranges whose digests match theirs, the digests of the requesting node.
func (g *Group) encodePage(name []byte, at cursor, theirs *[ranges]uint32) []byte {
	message := wire.AppendBytes(g.newMessage(kindPage), name)

	// A map of a later release is empty and not loaded here. Without an answer, each [Group.Refresh] on an upgraded
	// node would time out.
	m := g.findMap(name)
	if m == nil {
		return appendCursor(message, cursor{rangeIndex: ranges})
	}

	at.source = at.source.weaken(m)
	own := m.currentDigests()

	var entries []byte
fill:
	for at.rangeIndex < ranges {
		if own[at.rangeIndex] != theirs[at.rangeIndex] {
			for _, e := range m.inRange(int(at.rangeIndex)) {
				if e.Key <= at.after {
					continue
				}

				isPageFull := len(entries) > 0 && len(entries)+e.size() > pageSize
				if isPageFull {
					break fill
				}

				entries = wire.AppendBytes(entries, e.encode())
				at.after = e.Key
			}
		}

		at.rangeIndex++
		at.after = ""
	}

	message = appendCursor(message, at)
	return append(message, entries...)
}

// mergePage applies the entries of a page. Then it asks for the next page, or finishes the pull.
func (g *Group) mergePage(m *Map, from string, r *wire.Reader) {
	next := readCursor(r)

	var entries []*Entry
	for r.More() {
		e := decodeEntry(r.Element())
		if e == nil {
			r.Fail(errors.New("invalid entry"))
			break
		}
		entries = append(entries, e)
	}
	m.merge(entries...)

	isValid := r.Err() == nil
	if isValid && next.rangeIndex < ranges {
		g.pull(m, from, next)
		return
	}

	// The pull is over. A complete pull from a loaded map loads this map too, unless this node has the wrong cluster
	// key. A member that can still talk to it has then missed the key rotation as well, so its map may be outdated.
	if isValid && next.source == sourceLoaded && !g.options.Store.HasWrongKey() {
		m.loaded.Store(true)
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	delete(g.pulls, pullKey{m: m, from: from})
	if isValid && next.source == sourceRestored && !m.loaded.Load() {
		m.restoredPeers[from] = true
	}
}

// CatchUp waits until [Group.Run] has tried Redis once, and all pulls from other members are complete. If ctx is done
// first, the maps with incomplete pulls count as not loaded until those pulls are over.
func (g *Group) CatchUp(ctx context.Context) {
	select {
	case <-g.tried:
	case <-ctx.Done():
	}

	incomplete := g.awaitPulls(ctx)
	for m := range incomplete {
		m.isBehind.Store(true)
	}
}

// Refresh fetches the latest entries from the live members and Redis, so that the caller can tell an entry that does
// not exist from one that has not arrived yet. If Redis is configured, it fails if Redis does not answer. Otherwise, it
// fails unless every expected node has answered.
func (g *Group) Refresh(ctx context.Context) error {
	if g.options.Store == nil && g.isAlone() {
		return g.options.CheckUnseen(ctx)
	}

	others := g.others()
	for _, member := range others {
		for _, m := range g.maps {
			g.pull(m, member, firstPage())
		}
	}

	pullCtx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	incomplete := g.awaitPulls(pullCtx)

	if g.options.Store != nil {
		return g.Reconcile(ctx)
	}

	// If Redis is not configured, a change is durable once any two nodes have it. Even a majority may not include those
	// two, so every node must answer.
	reachable := len(others) + 1
	if expected := g.expected(); reachable < expected {
		return fmt.Errorf("only %d of %d nodes can be reached", reachable, expected)
	}
	if len(incomplete) > 0 {
		return errors.New("not all nodes have answered")
	}

	return nil
}

// awaitPulls waits until all pulls are complete or ctx is done. It returns the maps with pulls that are not complete.
func (g *Group) awaitPulls(ctx context.Context) (incomplete map[*Map]bool) {
	const pollInterval = 5 * time.Millisecond

	for {
		incomplete = g.resumePulls()
		if len(incomplete) == 0 || ctx.Err() != nil {
			return incomplete
		}
		time.Sleep(pollInterval)
	}
}

// appendDigests appends m's digests to out as one wire element, with an (index, digest) pair for each non-empty range.
func appendDigests(out []byte, m *Map) []byte {
	var element []byte
	for i, digest := range m.currentDigests() {
		if digest != 0 {
			element = binary.AppendUvarint(element, uint64(i))
			element = binary.AppendUvarint(element, uint64(digest))
		}
	}
	return wire.AppendBytes(out, element)
}

// readDigests reads what [appendDigests] has written.
func readDigests(r *wire.Reader) (digests [ranges]uint32) {
	element := r.Element()
	for element.More() {
		i := element.Uvarint() % ranges
		digests[i] = uint32(element.Uvarint())
	}
	return digests
}

func appendCursor(out []byte, c cursor) []byte {
	out = binary.AppendUvarint(out, c.rangeIndex)
	out = wire.AppendBytes(out, c.after)
	return binary.AppendUvarint(out, uint64(c.source))
}

func readCursor(r *wire.Reader) cursor {
	var c cursor
	c.rangeIndex = r.Uvarint()
	c.after = string(r.Bytes())
	c.source = source(r.Uvarint())
	return c
}
