package limits

import (
	"context"
	"slices"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// A route with JSON fields must read the body before it can check the limits that depend on it. This file decides which
// of the other limits protect that step.

// bodyCost says what it takes to read the JSON fields of a request.
type bodyCost uint8

const (
	bodyNotRead bodyCost = iota // the route has no JSON fields
	bodyIsSmall                 // the body needs no shared memory, and is parsed in microseconds
	bodyIsLarge                 // the body may take memory from other clients, for as long as its upload lasts
)

// ReserveBeforeBody checks the limits that bound what a client can make the node buffer and parse. If the request is
// rejected later, the rates by address stay charged. [Reservations.Reserve] checks the other limits.
func (r *Reservations) ReserveBeforeBody(ctx context.Context, isLarge bool) error {
	r.bodyCost = bodyIsSmall
	if isLarge {
		r.bodyCost = bodyIsLarge
	}

	const isBeforeBody = true
	if err := r.reserve(ctx, isBeforeBody); err != nil {
		return err
	}

	r.beforeBodyCount = len(r.list)
	return nil
}

// precedesBody reports whether ReserveBeforeBody checks a limit.
func (r *Reservations) precedesBody(l *Limit) bool {
	switch {
	case r.bodyCost == bodyNotRead, r.route.needsBody(l):
		return false
	case l.Scope == limiter.ScopeGlobal:
		return false // or a caller whom a later limit rejects could hold what all callers share, by a slow upload
	case l.Kind == limiter.Quota:
		return false // a flood must not touch a bill before it has passed all rates
	case r.bodyCost == bodyIsSmall:
		return l.Kind == limiter.TokenBucket && l.Scope == limiter.ScopeIP // the others share a later call to Redis
	}
	return true
}

// needsBody reports whether a limit's bucket or cost depends on the body. That includes the base price of a price list.
func (r *Route) needsBody(l *Limit) bool { return slices.Contains(r.bodyIDs, l.ID) }
