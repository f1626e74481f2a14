package chaos

import (
	"fmt"
	"maps"
	"strings"
)

const (
	nodeCount = 3
	// tokens is the quota and the burst.
	tokens  = 30
	permits = 6
)

// decision is the response of a node to a request that has one limit.
type decision struct {
	node   string
	caller string // "quota-N", "rate-N" or "permits-N"; the first part names the limit
	source string // the label of gateway_limiter_decisions_total; "unknown": there was no 200 or 429
	result string // "admitted", or the code of the 429
	retry  int    // Retry-After
}

func (d decision) String() string {
	return fmt.Sprintf("%s decides %s %s %s %d", d.node, d.caller, d.source, d.result, d.retry)
}

// account is what the history proves about one caller.
type account struct {
	requests int
	admitted int
	// uncertain counts requests that Redis has not answered in time. It may charge them later, until they are refunded.
	uncertain   int
	inRedis     int              // tokens that Redis counts at least
	hasLostData bool             // whether Redis has lost data since the first request
	views       map[string]*view // of the running nodes that have had a request
}

// view is what the history proves about one caller on one node.
type view struct {
	used      int  // tokens that the node knows to be used, at least
	leased    int  // tokens of a rate that it may hold. Redis has charged them, so they are not shared
	share     int  // requests that it may still admit, if isSharing
	isSharing bool // whether it has decided alone since Redis has become unreachable

	held, heldInRedis int // permits, and those of them that Redis must know
}

// limitChecker applies rules 6 to 10 of the package comment.
type limitChecker struct {
	accounts  map[string]*account
	cuts      map[string]int // faults between each node and Redis
	isStopped bool           // Redis
	isPaused  bool
}

func newLimitChecker() *limitChecker {
	return &limitChecker{accounts: map[string]*account{}, cuts: map[string]int{}}
}

func (c *limitChecker) mayReachRedis(node string) bool {
	return !c.isStopped && !c.isPaused && c.cuts[node] == 0
}

// apply notes a fault or a repair.
func (c *limitChecker) apply(e event) {
	switch {
	case e.subject == "redis":
		c.cuts[e.actor] += map[string]int{"loses-link": 1, "heals": -1}[e.action]
	case e.actor != "redis" && e.action == "stops":
		for a := range maps.Values(c.accounts) {
			delete(a.views, e.actor)
		}
	case e.actor != "redis":
		return
	case e.action == "stops" || e.action == "starts":
		c.isStopped = e.action == "stops"
	case e.action == "pauses" || e.action == "resumes":
		c.isPaused = e.action == "pauses"
	case e.action == "loses-disk" || e.action == "loses-writes" || e.action == "fails-over":
		c.isStopped = e.action != "fails-over"
		for a := range maps.Values(c.accounts) {
			a.inRedis = 0
			a.hasLostData = true
			for v := range maps.Values(a.views) {
				v.heldInRedis = 0
			}
		}
	}
	for a := range maps.Values(c.accounts) {
		for node, v := range a.views {
			if c.mayReachRedis(node) { // a node also reads buckets when it reports what it has admitted alone
				v.isSharing = false
			}
		}
	}
}

// decide returns how a decision breaks the rules, or "".
func (c *limitChecker) decide(d decision) (violation string) {
	a := c.accounts[d.caller]
	if a == nil {
		a = &account{views: map[string]*view{}}
		c.accounts[d.caller] = a
	}
	v := a.views[d.node]
	if v == nil {
		v = &view{}
		a.views[d.node] = v
	}
	a.requests++
	if d.source == "unknown" || d.source == "local" {
		a.uncertain++
	}
	if d.source == "unknown" {
		return ""
	}
	kind, _, _ := strings.Cut(d.caller, "-")
	if kind == "permits" {
		violation = a.takePermit(d, v)
	} else {
		violation = a.takeToken(d, v, kind, c.mayReachRedis(d.node))
	}
	if d.result != "admitted" {
		return a.reject(d, kind)
	}
	a.admitted++
	return violation
}

// takeToken applies rules 6 and 7.
func (a *account) takeToken(d decision, v *view, kind string, mayReachRedis bool) (violation string) {
	limit := tokens
	if a.hasLostData { // a refund can then be restored twice: that of a late reply, or of a lease
		limit += a.uncertain + map[string]int{"rate": tokens / 2}[kind]
	}
	if d.source == "redis" {
		a.inRedis = max(a.inRedis, v.used)
		v.used = a.inRedis
	}
	if d.result != "admitted" {
		return ""
	}
	if v.used >= limit {
		violation = fmt.Sprintf("the node knows that %d of %d tokens are used", v.used, tokens)
	}
	if d.source == "local" && !mayReachRedis {
		if !v.isSharing {
			v.share = v.leased + (limit-v.used-v.leased+nodeCount-1)/nodeCount
			v.isSharing = true
		}
		v.share--
		if v.share < 0 && violation == "" {
			violation = "the node has used up its share"
		}
	}
	if d.source == "lease" || !mayReachRedis {
		v.leased = max(v.leased-1, 0)
	} else if kind == "rate" {
		v.leased = max(v.leased, (tokens/2-v.used-1)/2) // half of what is above half of the bucket
	}
	v.used++
	if d.source == "redis" || (d.source == "lease" && !a.hasLostData) {
		a.inRedis++
	}
	return violation
}

// takePermit applies rule 8.
func (a *account) takePermit(d decision, v *view) (violation string) {
	if d.result != "admitted" {
		return ""
	}
	v.held++
	if d.source == "local" {
		if v.held > permits/nodeCount {
			return "the node has used up its share"
		}
		return ""
	}
	v.heldInRedis++
	inRedis := 0
	for other := range maps.Values(a.views) {
		inRedis += other.heldInRedis
	}
	if inRedis > permits {
		return "all permits are in use"
	}
	return ""
}

// reject applies rules 9 and 10.
func (a *account) reject(d decision, kind string) (violation string) {
	switch {
	case a.requests == 1:
		return "it is the first request of the caller"
	case kind == "quota" && d.result == "quota-unavailable":
		if d.source == "redis" || d.retry != 5 {
			return "that code is for a node without Redis, with Retry-After 5"
		}
	case d.result != map[string]string{
		"quota":   "quota-exceeded",
		"rate":    "rate-limited",
		"permits": "concurrency-exceeded",
	}[kind]:
		return "the limit has no such code"
	case kind == "quota" && a.admitted+a.uncertain < tokens:
		return "the quota is not used up"
	}
	return ""
}
