package limits

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Source says where a caller's number comes from.
type Source string

// These are the sources of a number. Each takes precedence over the ones before it.
const (
	FromLimit    Source = "limit"    // the limit's own number, so nobody is unlimited because a plan was left out
	FromPlan     Source = "plan"     // the entry for the caller's plan in by_plan
	FromClaim    Source = "claim"    // the caller's claim in number_from
	FromOverride Source = "override" // an operator's override
)

// Number is the rate, quota or concurrency of one caller.
type Number struct {
	Value       int       `json:"number,omitempty"` // 0 admits nothing, unless IsUnlimited is set
	IsUnlimited bool      `json:"unlimited,omitempty"`
	Source      Source    `json:"source"`
	Until       time.Time `json:"until,omitzero"` // when an override ends
}

// AllowsNothing reports whether the caller is allowed nothing.
func (n Number) AllowsNothing() bool { return n.Value == 0 && !n.IsUnlimited }

// MarshalJSON writes a Value of 0 too, unless the number is unlimited.
func (n Number) MarshalJSON() ([]byte, error) {
	type fields Number // has no methods
	encoded := struct {
		Value *int `json:"number,omitempty"`
		fields
	}{fields: fields(n)}

	if !n.IsUnlimited {
		encoded.Value = &n.Value
	}
	return json.Marshal(encoded)
}

// Allowance is what one limit allows one caller now. Only [common.resolve] works it out, so the check, the headers,
// the refusal and the lookups cannot disagree.
type Allowance struct {
	Bucket   limiter.Bucket // what a request is charged to; its limit has the caller's number, unless that is 0
	Number   Number
	Override *exceptions.Terms // nil unless the number comes from it

	rule      *Limit // the limit in the configuration
	entry     *Limit // rule, or its entry for the caller's plan in by_plan
	isLowered bool   // an override allows less than the caller would get without it
}

// holder is what an allowance depends on, besides the limit.
type holder struct {
	key         string // see [Reservations.bucketKey]
	isAnonymous bool   // see [Limit.isAnonymousWithout]
	plan        string
	claimed     int // the caller's claim in number_from; see [limiter.Bucket.Claimed]
	cost        int // in tokens; 0 if nothing is charged
}

// resolve returns what a limit allows a caller.
func (c *common) resolve(rule *Limit, h holder) Allowance {
	a := Allowance{rule: rule, entry: rule, Number: Number{Source: FromLimit}}
	limit := rule.counter(h.isAnonymous)

	// No bucket has the size 0, so limit keeps another number then. See zero.go.
	isZero := false

	entry, isListed := rule.byPlan[h.plan]
	switch {
	case h.claimed == limiter.ClaimedZero && rule.hasNumberFromClaim():
		a.Number.Source = FromClaim
		isZero = true
	case h.claimed > 0 && rule.hasNumberFromClaim():
		a.Number.Source = FromClaim
		limit = withNumber(limit, h.claimed, h.cost)
	case isListed && entry == nil:
		a.Number = Number{Source: FromPlan, IsUnlimited: true}
	case isListed:
		a.Number.Source = FromPlan
		a.entry = entry
		limit = entry.counter(h.isAnonymous)
		isZero = rule.Config.IsZeroFor(h.plan)
	}

	if !isZero {
		a.Number.IsUnlimited = a.Number.IsUnlimited || limit.IsUnlimited
	}
	if !isZero && !a.Number.IsUnlimited {
		a.Number.Value = numberOf(limit)
	}
	a.Bucket = limiter.Bucket{Limit: limit, Key: h.key, Cost: h.cost, Plan: h.plan, Claimed: h.claimed}

	if override := c.exceptions.Find(rule.subject(h)); override != nil && override.Unit == rule.unit {
		a.applyOverride(override, rule.first.maxCost)
	}
	a.Bucket.IsZero = a.Number.AllowsNothing()
	return a
}

// applyOverride changes the number, but not the bucket, so the usage stays. maxCost is [Limit.maxCost].
func (a *Allowance) applyOverride(override *exceptions.Terms, maxCost int) {
	before := a.Number
	a.Override = override
	a.Number = Number{Source: FromOverride, IsUnlimited: override.IsUnlimited, Until: override.Until}
	if override.Number != nil {
		a.Number.Value = *override.Number
	}
	a.isLowered = !a.Number.IsUnlimited && (before.IsUnlimited || a.Number.Value < before.Value)

	switch limit := a.Bucket.Limit; {
	case a.Number.IsUnlimited && limit.Kind == limiter.Quota:
		a.Bucket.Limit = limit.WithNumber(limiter.MaxQuota)
		a.Bucket.Limit.IsUnlimited = true
	case a.Number.Value > 0:
		a.Bucket.Limit = withNumber(limit, a.Number.Value, maxCost)
	}
}

// withNumber returns a copy of limit with a number that the configuration has not checked. It has room for a request
// of this cost.
func withNumber(limit *limiter.Limit, number, cost int) *limiter.Limit {
	own := limit.WithNumber(number)

	// A request costs at most the capacity, so a smaller one would make requests cheaper instead of rarer.
	own.Capacity = max(own.Capacity, cost)
	return own
}

// numberOf returns the rate, quota or concurrency of a limit.
func numberOf(limit *limiter.Limit) int { return cmp.Or(limit.Rate, limit.Capacity) }

// isExempt reports whether the caller's requests skip the limit. A quota still counts an unlimited caller, for the
// bill.
func (a *Allowance) isExempt() bool { return a.Number.IsUnlimited && a.rule.Kind != limiter.Quota }

// isStrict reports whether Redis counts each request of the caller.
func (a *Allowance) isStrict() bool {
	return !a.isExempt() && !a.Bucket.IsZero && a.Bucket.Limit.IsStrict()
}

// allowance returns what a limit allows the request under a plan.
func (r *Reservations) allowance(rule *Limit, plan Plan) Allowance {
	h := r.holder(rule)
	h.plan = plan.Name
	h.cost = rule.cost

	// A relayed address can be forged, so it must not use up a bucket that the real members of its plan share.
	isRelayed := plan.Name != r.plan.Name
	if isRelayed && rule.Scope == limiter.ScopeGlobal && slices.Contains(plan.limits, rule) {
		h.key = r.ipKey()
	}
	return r.route.common.resolve(rule, h)
}

// holder returns the request's caller as a limit sees it.
func (r *Reservations) holder(rule *Limit) holder {
	h := holder{plan: r.plan.Name, claimed: r.claimedNumber(rule)}
	h.key, h.isAnonymous = r.bucketKey(rule)
	return h
}

// claimedNumber returns the rate, quota or concurrency that the caller's claim in number_from sets, as in
// [limiter.Bucket.Claimed]. A claim that is no number counts as 0, or a malformed balance would buy the whole plan.
func (r *Reservations) claimedNumber(l *Limit) int {
	if !l.hasNumberFromClaim() {
		return 0
	}

	claim := r.caller.Principal.Claim(l.numberClaim)
	if claim == "" && !r.caller.Principal.HasTextlessClaim(l.numberClaim) {
		return 0
	}

	number, isNumber := config.ParseNumberClaim(claim)
	if !isNumber && !r.caller.IsDryRun {
		r.enforcer.limiter.CountInvalidClaim()
	}
	if number == 0 {
		return limiter.ClaimedZero
	}
	return min(number, l.MaxNumber())
}

// allowanceOf returns the allowance with which the request has been checked against a limit. That must be the pointer
// in one of its buckets, as it is in a [limiter.Decision] and a [limiter.Reservation].
func (r *Reservations) allowanceOf(limit *limiter.Limit) *Allowance {
	i := slices.IndexFunc(r.allowances, func(a Allowance) bool { return a.Bucket.Limit == limit })
	return &r.allowances[i]
}

// resolveByName returns the allowance for a bucket that an operator has named. named is a result of [Set.find].
//
// An operator has neither the caller's plan nor its claims. If the number depends on them, they are taken from the last
// request for a quota. Without such a request, isKnown is false, and only the bucket is valid.
func (s *Set) resolveByName(named *Limit, h holder, last quota.Terms) (_ Allowance, isKnown bool) {
	rule := cmp.Or(named.parent, named)
	h.plan = named.plan

	byName := s.resolve(rule, h)
	if byName.Override != nil || !named.variesByCaller {
		return byName, true
	}

	ofPlan, isDeclared := s.Plans[last.Plan]
	isPlanGone := !isDeclared && last.Plan != "" && last.Plan != config.DefaultPlan
	if last == (quota.Terms{}) || isPlanGone {
		return byName, false
	}

	// Plans can have different numbers under one name.
	if i := slices.IndexFunc(ofPlan, func(l *Limit) bool { return l.ID == rule.ID }); i >= 0 {
		rule = ofPlan[i]
	}
	h.plan = last.Plan
	h.claimed = last.Claimed

	next := s.resolve(rule, h)
	return next, next.Bucket.Limit.ID == byName.Bucket.Limit.ID // a reload may have given the plan buckets of its own
}
