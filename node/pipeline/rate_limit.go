package pipeline

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Limit is a rate limit, and how a request finds its bucket. Requests without the user, header or claim of the limit
// are counted by IP address. These buckets belong to a limit of their own, so that no user name can look like an address.
type Limit struct {
	limiter.Limit

	Config *config.RateLimit
	byIP   limiter.Limit
	cost   int
	keys   []limitKey
	number int // index of the claim that replaces the number of the limit; -1: none
	except clientip.Networks
	// failures are the status codes that count; nil: the limit counts all requests.
	failures []int
	parallel *limiter.Limit // see [Limit.parallelGuesses]
	refusals limitRefusals
}

// limitKey is a part of the key of a bucket: the address, the user, or a header or claim of the request.
type limitKey struct {
	scope    string
	header   string
	isSecret bool // the header has credentials
	claim    int  // index in the claims of a principal
}

// hideSecret returns the hash that replaces credentials in the key of a bucket. These keys appear on the admin port, in the audit log and in Redis.
func hideSecret(value []byte) string {
	sum := sha256.Sum256(value)
	return string(hex.AppendEncode(append(make([]byte, 0, 64), "hash:"...), sum[:16]))
}

// ByIPID is the ID under which requests without the key of the limit are counted.
func (l *Limit) ByIPID() string { return l.byIP.ID }

// newLimit compiles a limit. owner is the ID of its route or plan, and path is its place in the configuration.
func newLimit(owner, path string, c *config.RateLimit, claims []string) *Limit {
	l := &Limit{Limit: c.Limit(owner), Config: c, cost: c.Tokens(), number: -1, failures: c.FailureCodes()}
	if _, claim, found := strings.Cut(c.NumberFrom, ":"); found {
		l.number = slices.Index(claims, claim)
	}
	l.except, _ = clientip.ParseNetworks("except", c.Except) // it was checked
	l.byIP = l.Limit
	l.byIP.ID = "ip:" + l.ID
	for _, key := range c.KeyBy {
		scope, name, _ := strings.Cut(key, ":")
		l.keys = append(l.keys, limitKey{scope: scope, header: name, isSecret: header.IsCredential(name), claim: slices.Index(claims, name)})
	}
	l.refusals = newLimitRefusals(l, path)
	return l
}

// bucket returns the bucket that a request is charged to.
func (l *Limit) bucket(req *request) limiter.Bucket {
	bucket := limiter.Bucket{Limit: &l.Limit, Cost: l.cost}
	if claim := req.principal.Claim(l.number); claim != "" { // an error of Atoi would cost an allocation
		if number, err := strconv.Atoi(claim); err == nil {
			if own := l.withNumber(number); own.Validate() == nil {
				bucket.Limit, bucket.Cost = own, min(l.cost, own.Capacity)
			}
		}
	}
	if l.Scope == limiter.ScopeGlobal {
		return bucket
	}
	for i, key := range l.keys {
		part := key.of(req)
		if part == "" {
			part, bucket.Limit = req.ipKey(), &l.byIP
		}
		if len(l.keys) > 1 {
			part = escapeComma(part)
		}
		if i > 0 {
			part = bucket.Key + "," + part
		}
		bucket.Key = part
	}
	return bucket
}

// withNumber returns the limit of one caller. Its burst has the same proportion to the rate as in the configuration.
func (l *Limit) withNumber(n int) *limiter.Limit {
	own := l.Limit
	if own.Kind == limiter.TokenBucket {
		own.Rate, own.Capacity = n, max(int(math.Round(float64(l.Capacity)*float64(n)/float64(l.Rate))), 1)
	} else {
		own.Capacity = n
	}
	return &own
}

// of returns the value for a request, or "" if it has none.
func (k *limitKey) of(req *request) string {
	switch k.scope {
	case limiter.ScopeIP:
		return req.ipKey()
	case limiter.ScopeUser:
		return req.principal.User
	case limiter.ScopeHeader:
		h := &req.ctx.Request.Header
		if values := h.PeekAll(k.header); len(values) > 1 && !header.Same(k.header, fasthttp.HeaderCookie) {
			first := bytes.Clone(values[0]) // the upstream gets no other, or a client could be counted as one tenant and served as another
			header.Del(h, k.header)
			header.Add(h, []byte(k.header), first)
		}
		value := h.Peek(k.header)
		if k.isSecret && len(value) > 0 {
			return hideSecret(value)
		}
		return string(value)
	}
	return req.principal.Claim(k.claim)
}

// isByAddress reports whether the limit counts all requests together, or those of an address.
func (l *Limit) isByAddress() bool {
	return l.Scope == limiter.ScopeGlobal || !slices.ContainsFunc(l.keys, func(key limitKey) bool { return key.scope != limiter.ScopeIP })
}

// escapeComma keeps the parts of a key apart.
func escapeComma(part string) string {
	if strings.ContainsAny(part, ",%") {
		return strings.NewReplacer(",", "%2C", "%", "%25").Replace(part)
	}
	return part
}

func (req *request) ipKey() string { return req.snapshot.Proxies.LimitKey(req.Client.IP) }

// planLimits returns the limits of the user's plan. Requests without a user have none.
func (s *Snapshot) planLimits(user *auth.Principal) []*Limit {
	if len(s.Plans) == 0 || user.User == "" {
		return nil
	}
	if limits, known := s.Plans[user.Claim(s.planClaim)]; known {
		return limits
	}
	return s.Plans[config.DefaultPlan]
}

// FindLimit returns the limit with this name or ID, or nil.
func (s *Snapshot) FindLimit(name string) *limiter.Limit {
	for _, l := range s.Limits {
		switch name {
		case l.Config.Name, l.ID:
			return &l.Limit
		case l.byIP.ID:
			return &l.byIP
		}
	}
	return nil
}

// limitCompiler compiles the limits of all routes. The global limit is shared.
type limitCompiler struct {
	global *Limit // nil: there is none
	claims []string
	all    []*Limit
	known  map[string]bool // IDs of all
}

func newLimitCompiler(s *Snapshot) *limitCompiler {
	c := &limitCompiler{claims: s.limitClaims, known: map[string]bool{}}
	if global := s.Config.GlobalRateLimit; global != nil {
		c.global = newLimit("global", "global_rate_limit", global, nil)
	}
	return c
}

func (c *limitCompiler) add(l *Limit) {
	if !c.known[l.ID] {
		c.known[l.ID] = true
		c.all = append(c.all, l)
	}
}

func (c *limitCompiler) compile(r *Route, cfg *config.Route, id string) {
	if c.global != nil {
		r.Limits = append(r.Limits, c.global)
	}
	r.failedAuthLimit = &limiter.Limit{
		ID: failedAuthID, Name: limiter.ScopeIP, Scope: limiter.ScopeIP, Rate: failedAuthRPS, Capacity: failedAuthRPS, Period: time.Second,
	}
	r.errFailedAuth = problem.RateLimited.Because("too many failed logins; a route without an ip limit allows %d per second and address", failedAuthRPS)
	for i := range cfg.RateLimits {
		path := check.Element(r.key+".rate_limit", i, len(cfg.RateLimits))
		l := newLimit(id, path, &cfg.RateLimits[i], c.claims)
		r.Limits = append(r.Limits, l)
		if l.Scope == limiter.ScopeIP && len(l.keys) == 1 && l.Kind == limiter.TokenBucket && l.CostFrom == "" && !l.Shadow {
			r.failedAuthLimit = &l.Limit
			r.errFailedAuth = problem.RateLimited.Because("too many failed logins; %s", l.describe(path))
		}
	}
	for _, l := range r.Limits {
		c.add(l)
		if l.failures != nil && !l.needsUser() {
			l.parallel = l.parallelGuesses()
			r.limitsOfGuesses = append(r.limitsOfGuesses, l)
		}
		// Queued concurrency limits run after the middleware, so that requests which it rejects never occupy the queue.
		hasPermitQueue := l.Kind == limiter.Concurrency && l.Wait > 0
		if l.isByAddress() && !hasPermitQueue && (r.respond == nil || !r.respond.RateLimitService) {
			r.limitsBefore = append(r.limitsBefore, l)
		} else {
			r.limitsAfter = append(r.limitsAfter, l)
		}
	}
}

// compilePlans compiles the limits of all plans. Quotas and parallel requests of a user, or of a claim such as a team, are counted
// once for all plans, so that what is used stays used after an upgrade.
func (c *limitCompiler) compilePlans(configured map[string]config.RateLimits) map[string][]*Limit {
	plans := map[string][]*Limit{}
	for _, name := range slices.Sorted(maps.Keys(configured)) {
		plans[name] = []*Limit{}
		for i := range configured[name] {
			cfg := &configured[name][i]
			owner := "plan"
			if scope := cfg.KeyBy.Scope(); cfg.Quota == 0 && cfg.Concurrency == 0 || scope != limiter.ScopeUser && scope != limiter.ScopeClaim {
				owner += ":" + name
			}
			l := newLimit(owner, check.Element("plans."+name, i, len(configured[name])), cfg, c.claims)
			plans[name] = append(plans[name], l)
			c.add(l)
		}
	}
	return plans
}

// checkRateLimits reserves the tokens and permits of the request. After an error, [request.settle] refunds what it has got.
func (req *request) checkRateLimits(ofRoute, ofPlan []*Limit) error {
	var stack [8]limiter.Bucket
	buckets := stack[:0]
	for _, limits := range [][]*Limit{ofRoute, ofPlan} {
		for _, l := range limits {
			if !l.except.Contain(req.Client.IP) && !slices.Contains(req.route.limitsOfGuesses, l) {
				buckets = append(buckets, l.bucket(req))
			}
		}
	}
	if !slices.ContainsFunc(buckets, canWait) {
		return req.charge(buckets)
	}
	slices.SortStableFunc(buckets, compareSteps)
	for from, to := 0, 0; from < len(buckets); from = to {
		for to = from + 1; to < len(buckets) && stepOf(buckets[to]) == stepOf(buckets[from]) && !queuesForPermit(buckets[to]); to++ {
		}
		if err := req.charge(buckets[from:to]); err != nil {
			return err
		}
	}
	return nil
}

// Requests that can wait are charged in these steps.
const (
	rates       = iota // first, because a request that waits for tokens is not in progress yet
	slots              // so that a client has at most as many requests in the queue of another limit
	slotLines          // one after the other
	globalSlots        // later, so that a client whose requests wait for each other takes none that others need
	globalSlotLines
)

func stepOf(b limiter.Bucket) int {
	step := slots
	switch {
	case b.Limit.Kind != limiter.Concurrency:
		return rates
	case canWait(b):
		step = slotLines
	}
	if b.Limit.Scope == limiter.ScopeGlobal {
		step += globalSlots - slots
	}
	return step
}

// compareSteps orders the lines for global slots by ID. Otherwise, the requests of two routes could have the slots that the other ones need.
func compareSteps(a, b limiter.Bucket) int {
	if step := stepOf(a); step != stepOf(b) || step != globalSlotLines {
		return cmp.Compare(step, stepOf(b))
	}
	return cmp.Compare(a.Limit.ID, b.Limit.ID)
}

func queuesForPermit(b limiter.Bucket) bool { return b.Limit.Kind == limiter.Concurrency && canWait(b) }

// canWait reports whether a request can wait in the queue of a bucket.
func canWait(b limiter.Bucket) bool { return b.Limit.Wait > 0 && !b.NoWait }

// charge takes the tokens from all of these buckets, or from none.
func (req *request) charge(buckets []limiter.Bucket) error {
	ctx := req.span.Context() // a client must not be able to make this node decide without Redis
	if slices.ContainsFunc(buckets, canWait) {
		ctx = withDeadlineOf(ctx, req.context) // it does not queue for tokens that come later
	}
	decision := req.pipeline.options.Limiter.Check(ctx, buckets, &req.reserved.list)
	if req.span.Recorded() {
		end, errorType := req.pipeline.options.Now(), ""
		if len(req.snapshot.Config.Redis.Addrs) > 0 && decision.Source.Fallback() {
			errorType = "redis_down"
		}
		req.span.Step("limiter", end.Add(-decision.Took), end, errorType)
	}
	decision.Join(&req.outcome.rateLimit)
	req.outcome.rateLimit = decision
	switch {
	case decision.Waiter != nil:
		return req.waitInQueue(decision.Waiter, buckets)
	case decision.Allowed:
		return nil
	}
	denied := slices.IndexFunc(buckets, func(b limiter.Bucket) bool { return b.Limit == decision.Limit })
	return req.refuseByLimit(&buckets[denied])
}
