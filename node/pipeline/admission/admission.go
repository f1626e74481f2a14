// Package admission bounds what the requests of a node hold at the same time: their number, the positions in queues,
// and the memory for bodies.
//
// The node has one [Budgets], which survives reloads. Each request has a [Ticket], which takes from the budgets and
// remembers what to release. A request that does not fit is rejected at once, and never waits. Package budget has the
// rules by which one client or one upstream cannot take everything (a bulkhead).
//
// The package knows nothing about the steps of a request. Most of its tests are in tests/node/limits and
// tests/node/virtual.
package admission

import (
	"errors"
	"net/netip"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

const (
	// MaxBuffered is the setting that bounds the memory for bodies.
	MaxBuffered = setting.Path("server.max_buffered_bytes")

	// noMemory is the format string for the error when a body does not fit into the memory budget. Its arguments are
	// MaxBuffered and the value of that setting.
	noMemory = "buffered bodies need too much memory; %s is %d, and one client can use a quarter of it"
)

// Ticket tracks how much of the node's [Budgets] one request uses, so that it can be released later. Its errors come
// from package problem, and name the setting that is exceeded.
type Ticket struct {
	budgets  *Budgets
	settings *routes.Settings
	client   netip.Addr // whose share of the budgets the request uses

	isInflight bool // the request counts towards server.max_in_flight
	isBuiltin  bool // it also counts towards the share of the built-in endpoints
	// memory is the bytes that it holds of server.max_buffered_bytes. An upload to an HTTP/2 upstream returns some in
	// the background.
	memory atomic.Int64

	// upstream is the upstream of the route. The request's memory and its position in a queue count for it.
	upstream string
	// countedFor is the share of server.max_in_flight that the request uses at the moment. It belongs to that upstream,
	// the authorization service, or [budget.NoUpstream].
	countedFor budget.Share
}

// Begin initializes the admission of a request. It takes nothing yet.
func (t *Ticket) Begin(b *Budgets, s *routes.Settings, client netip.Addr) {
	*t = Ticket{budgets: b, settings: s, client: client}
}

// SetUpstream sets the upstream for which the request's memory and its position in a queue count. It must be called
// before the request takes either.
func (t *Ticket) SetUpstream(name string) { t.upstream = name }

// ChangeUpstream is like SetUpstream for a request that may hold memory, but is in no queue. If the new upstream's
// share has no room for that memory, the error is [problem.Overloaded].
func (t *Ticket) ChangeUpstream(name string) error {
	if bytes := int(t.memory.Load()); bytes > 0 && name != t.upstream {
		err := t.budgets.memory.Transfer(budget.Buffers.For(t.upstream), budget.Buffers.For(name), bytes)
		if err != nil {
			return problem.Overloaded.Because("%w; %s is %d", err, MaxBuffered, t.settings.Server.MaxBufferedBytes)
		}
	}

	t.upstream = name
	return nil
}

// Admit counts the request as in progress, and for an upstream, until ReleaseInflight is called. A second call does
// nothing.
//
// The request stays counted while it waits in a queue or for the cache, and while it is a WebSocket. So the limit per
// client covers these states too.
func (t *Ticket) Admit(upstream string) error {
	if t.isInflight {
		return nil
	}

	inflight := t.budgets.inflight
	share := budget.Requests.For(upstream)
	err := inflight.AcquireFor(t.client, share, 1)
	if errors.Is(err, budget.ErrPerClient) {
		const key = setting.Path("server.max_in_flight_per_client")
		return problem.TooManyConnections.Because("%s is %d", key, inflight.Limit().PerClient)
	}
	if errors.Is(err, budget.ErrTotal) {
		t.budgets.rejected.Inc()
		return problem.Overloaded.Because("%w", explainCapacity(t.settings))
	}
	if err != nil {
		return problem.Overloaded.Because("%w; %w", err, explainCapacity(t.settings))
	}

	t.isInflight = true
	t.countedFor = share
	return nil
}

// CountFor lets the admitted request use this share of server.max_in_flight, instead of any other. If the share is used
// up, the error is [problem.Overloaded].
func (t *Ticket) CountFor(share budget.Share) error {
	if t.countedFor == share {
		return nil
	}

	if err := t.budgets.inflight.Transfer(t.countedFor, share, 1); err != nil {
		return problem.Overloaded.Because("%w; %w", err, explainCapacity(t.settings))
	}
	t.countedFor = share
	return nil
}

// CountedFor returns the share of server.max_in_flight that the request uses at the moment.
func (t *Ticket) CountedFor() budget.Share { return t.countedFor }

// CountAsStream moves the request to the share for the streams of its upstream. It fails as CountFor does.
func (t *Ticket) CountAsStream() error { return t.CountFor(budget.Streams.For(t.upstream)) }

// IsBuiltin reports whether the request counts towards the share of built-in endpoints.
func (t *Ticket) IsBuiltin() bool { return t.isBuiltin }

// AdmitBuiltin is like Admit for a request to a built-in endpoint. These endpoints have neither authentication nor rate
// limits, so together they may use only a third of the node's capacity. One client gets a quarter by default, so it
// cannot use up that third alone.
func (t *Ticket) AdmitBuiltin() error {
	b := t.budgets
	share := max(capacity(&t.settings.Server)/3, 1)

	if b.builtin.Add(1) > int64(share) {
		b.builtin.Add(-1)
		b.rejected.Inc()
		return problem.Overloaded.Because("built-in endpoints get a third of the node; %w", explainCapacity(t.settings))
	}
	if err := t.Admit(budget.NoUpstream); err != nil {
		b.builtin.Add(-1)
		return err
	}

	t.isBuiltin = true
	return nil
}

// ReleaseInflight stops counting the request as in progress. A second call does nothing.
func (t *Ticket) ReleaseInflight() {
	if t.isInflight {
		t.budgets.inflight.ReleaseFor(t.client, t.countedFor, 1)
	}
	if t.isBuiltin {
		t.budgets.builtin.Add(-1)
	}

	t.isInflight = false
	t.isBuiltin = false
}

// EnterQueue counts the request as queued, or returns an error if too many requests are queued already. If it returns
// nil, the caller must call LeaveQueue.
func (t *Ticket) EnterQueue() error {
	queued := &t.budgets.queued

	err := queued.AcquireFor(t.client, budget.Queue.For(t.upstream), 1)
	if errors.Is(err, budget.ErrTotal) {
		err = errors.New("too many requests are queued")
	}
	if err != nil {
		return problem.Overloaded.Because("%w; %d can wait, because %w",
			err, queued.Limit().Total, explainCapacity(t.settings))
	}
	return nil
}

// LeaveQueue undoes EnterQueue.
func (t *Ticket) LeaveQueue() {
	t.budgets.queued.ReleaseFor(t.client, budget.Queue.For(t.upstream), 1)
}

// ReserveMemory takes bytes from server.max_buffered_bytes until the response is sent. If they are not available,
// the error is [problem.Overloaded].
func (t *Ticket) ReserveMemory(bytes int) error {
	err := t.budgets.memory.AcquireFor(t.client, budget.Buffers.For(t.upstream), bytes)
	if errors.Is(err, budget.ErrTotal) || errors.Is(err, budget.ErrPerClient) {
		return problem.Overloaded.Because(noMemory, MaxBuffered, t.settings.Server.MaxBufferedBytes)
	}
	if err != nil {
		return problem.Overloaded.Because("%w; %s is %d", err, MaxBuffered, t.settings.Server.MaxBufferedBytes)
	}

	t.memory.Add(int64(bytes))
	return nil
}

// ReserveForRequest is like ReserveMemory for something that the client has sent, and calls CheckFits first.
func (t *Ticket) ReserveForRequest(bytes int) error {
	if err := t.CheckFits(bytes); err != nil {
		return err
	}
	return t.ReserveMemory(bytes)
}

// CheckFits returns [problem.BodyTooLarge] if bytes exceed the client's whole share, so that a retry would not help.
func (t *Ticket) CheckFits(bytes int) error {
	if bytes > t.Reservable() {
		return t.ExplainTooLarge()
	}
	return nil
}

// ExplainTooLarge returns the [problem.BodyTooLarge] for a body that exceeds the client's whole share.
func (t *Ticket) ExplainTooLarge() error {
	return problem.BodyTooLarge.Because(noMemory, MaxBuffered, t.settings.Server.MaxBufferedBytes)
}

// Reservable returns how many more bytes the request could get if no other request held any.
func (t *Ticket) Reservable() int {
	return t.budgets.memory.Limit().PerClient - int(t.memory.Load())
}

// ReleaseMemory returns all that ReserveMemory has taken.
func (t *Ticket) ReleaseMemory() { t.ReturnMemory(int(t.memory.Load())) }

// ReturnMemory returns a part of what ReserveMemory has taken.
func (t *Ticket) ReturnMemory(bytes int) {
	if bytes > 0 {
		t.memory.Add(-int64(bytes))
		t.budgets.memory.ReleaseFor(t.client, budget.Buffers.For(t.upstream), bytes)
	}
}
