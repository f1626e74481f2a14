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

// ReserveBeforeBody checks the limits that bound how many bodies a client can make the node buffer. If the request is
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
	switch r.bodyCost {
	case bodyIsLarge:
		return r.route.protectsBody(l)
	case bodyIsSmall:
		// The other limits can share one call to Redis with those that need the body.
		return r.route.protectsBody(l) && l.Kind == limiter.TokenBucket && l.Scope == limiter.ScopeIP
	default:
		return false
	}
}

// protectsBody reports whether a limit can be checked before the body is read. It must be the caller's own, or a caller
// whom a later limit rejects could hold what others share, by a slow upload. It must be no quota, because a flood must
// not touch a bill before it has passed all rates.
func (r *Route) protectsBody(l *Limit) bool {
	isOwn := l.Scope == limiter.ScopeIP || limiter.IsCustomerScope(l.Scope)
	return isOwn && l.Kind != limiter.Quota && !r.needsBody(l)
}

// compareByBody orders limits as a large body passes them. If a small one took their permits in another order, two
// requests could each wait for the other's permit.
func (r *Route) compareByBody(a, b *Limit) int {
	switch isFirst := r.protectsBody(a); {
	case isFirst == r.protectsBody(b):
		return 0
	case isFirst:
		return -1
	}
	return 1
}

// needsBody reports whether a limit's bucket or cost depends on the body. That includes the base price of a price list.
func (r *Route) needsBody(l *Limit) bool { return slices.Contains(r.bodyIDs, l.ID) }
