package limits

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Limit is a compiled limit of the configuration: a [limiter.Limit], plus the rules that select a request's bucket.
type Limit struct {
	limiter.Limit

	Config *config.RateLimit

	// byIP is the fallback for anonymous requests, see [Limit.isAnonymousWithout]. It is a copy of the limit that
	// counts them by their address. It has a separate ID, so that a user whose name looks like an address does not
	// share that address's bucket.
	byIP limiter.Limit

	// byPlan has a limit with another number for each plan in by_plan. It is nil for a plan that is unlimited,
	// except in a quota, which still counts the requests of that plan.
	byPlan map[string]*Limit
	// If this limit is in the byPlan of another, parent is that limit, and plan is its key there.
	parent *Limit
	plan   string
	// first is the limit in [Set.All] that has the same ID. It is usually this limit itself.
	first *Limit

	keys            []key
	split           *key              // split_by, or nil
	cost            int               // of one request, in tokens
	numberClaim     int               // the index in [Set.Claims] of the claim in number_from, or -1
	except          clientip.Networks // the clients that are exempt
	condition       jsonfield.Matcher // if_json
	readsJSON       bool              // the key or the condition needs the body
	failureStatuses []int             // the statuses of failed logins, or nil if the limit counts all requests

	variesByCaller bool         // the number depends on the caller's plan or claims
	maxCost        int          // the highest cost among the limits with this ID; only set in [Set.All]
	setting        setting.Path // where the limit is in the configuration, such as routes[2].rate_limit
	errExceeded    error        // built once, because clients cause it all the time
	unit           uint32       // see [unitOf]
	shadowName     string       // see [Limit.ShadowName]
}

// key is one element of key_by, or split_by.
type key struct {
	reqvalue.Name

	scope    string // such as [limiter.ScopeUser]
	isSecret bool   // the value can contain credentials
}

// newKey compiles a key that package config has checked.
func newKey(text string) key {
	name, _ := reqvalue.ParseKey(text) // "global" gives the zero Name
	return key{Name: name, scope: config.KeyBy{text}.Scope(), isSecret: isSecret(name)}
}

// Values gives limits access to the headers, query parameters and other values of a [Caller]'s request.
type Values interface {
	// LimitKey returns the request value with this name, or "" if there is none. isAPIKey reports whether it comes from
	// a header or query parameter that is configured for API keys.
	LimitKey(reqvalue.Name) (value string, isAPIKey bool)

	// RemoveRepeated removes all values with this name from the request, except the one that LimitKey returns.
	// Otherwise, a client could be counted as one tenant, while the upstream serves it as another.
	RemoveRepeated(reqvalue.Name)

	// APIKeys encodes all values of the headers and the query parameter for API keys, each with the place where it was
	// found. The result is used to fingerprint the request's credentials. It is empty if there are no such values.
	APIKeys() []byte

	// JSONFields returns the fields of the body that the route uses. It is empty until the body has been read.
	JSONFields() jsonfield.Values
}

// newLimit compiles a limit. path is where it is in the configuration, and claims is [Set.Claims].
func newLimit(id, path string, c *config.RateLimit, claims []string) *Limit {
	l := &Limit{
		Limit:           c.Limit(""),
		Config:          c,
		cost:            c.Tokens(),
		numberClaim:     -1,
		condition:       c.IfJSON.Compile(),
		readsJSON:       c.ReadsJSON(),
		failureStatuses: c.FailureCodes(),
		setting:         setting.Path(path),
	}
	l.ID = id

	if _, claim, found := strings.Cut(c.NumberFrom, ":"); found {
		l.numberClaim = slices.Index(claims, claim)
	}
	l.except, _ = clientip.ParseNetworks("except", c.Except) // package config has checked it

	for _, text := range c.KeyBy {
		l.keys = append(l.keys, newKey(text))
	}
	if c.SplitBy != "" {
		l.split = new(newKey(c.SplitBy))
	}
	l.CustomerParts = customerParts(l.keys)

	l.byIP = l.Limit
	l.byIP.ID = "ip:" + l.ID
	l.byIP.HistoryDays = 0 // strangers can invent addresses

	if l.Shadow {
		l.shadowName = strings.Join([]string{l.ID, c.Settings(), c.DescribeByPlan()}, " ")
	}

	l.unit = unitOf(l)
	l.errExceeded = l.problem().Because("%w", l.describe())
	l.compileByPlan(claims)
	return l
}

// customerParts returns the value of [limiter.Limit.CustomerParts] for the keys in key_by.
func customerParts(keys []key) (parts uint64) {
	hasInventedPart := false
	for i, k := range keys {
		if limiter.IsCustomerScope(k.scope) {
			parts |= 1 << i
		} else {
			hasInventedPart = true
		}
	}

	if !hasInventedPart {
		return 0
	}
	return parts
}

// rename sets the name that response headers and logs use for the limit and its copies.
func (l *Limit) rename(name string) {
	l.Name = name
	l.byIP.Name = name

	for _, own := range l.byPlan {
		if own != nil {
			own.rename(name)
		}
	}
}

// Label returns what operators call the limit: its name or, if it has none, its ID. [Set.LookUp] accepts both.
func (l *Limit) Label() string {
	if l.Config.Name != "" && l.plan == "" {
		return l.Config.Name
	}
	return l.ID
}

// About describes what the limit allows, as in "60 requests per minute for each user, burst 60; by plan: pro 600".
func (l *Limit) About() string {
	if byPlan := l.Config.DescribeByPlan(); byPlan != "" {
		return l.Config.String() + "; by plan: " + byPlan
	}
	return l.Config.String()
}

// problem returns what a client is told when it exceeds the limit.
func (l *Limit) problem() *problem.Problem {
	switch l.Kind {
	case limiter.Quota:
		return problem.QuotaExceeded
	case limiter.Concurrency:
		return problem.ConcurrencyExceeded
	}
	return problem.RateLimited
}

// describe returns an error that names the limit's place in the configuration and its values. Rejections wrap it as
// their cause.
func (l *Limit) describe() error {
	if l.plan != "" {
		return setting.Errorf("%s is %s for the plan %s", l.setting, l.Config.Settings(), l.plan)
	}
	return setting.Errorf("%s is %s", l.setting, l.Config.Settings())
}

// countsFailures reports whether the limit counts failed logins instead of all requests.
func (l *Limit) countsFailures() bool { return l.failureStatuses != nil }

// hasNumberFromClaim reports whether a claim of the caller can replace the configured rate, quota or concurrency.
func (l *Limit) hasNumberFromClaim() bool { return l.numberClaim >= 0 }

// dependsOnPlan reports whether the limit has by_plan.
func (l *Limit) dependsOnPlan() bool { return len(l.byPlan) > 0 }

// isByAddress reports whether the limit's bucket key needs nothing but the client address: the limit is global, or ip
// is its only key.
func (l *Limit) isByAddress() bool {
	isOtherKey := func(k key) bool { return k.scope != limiter.ScopeIP }
	return l.Scope == limiter.ScopeGlobal || !slices.ContainsFunc(l.keys, isOtherKey)
}

// isPlainRatePerAddress reports whether the limit is a rate whose only key is the address, without cost_from, shadow,
// by_plan or if_json.
func (l *Limit) isPlainRatePerAddress() bool {
	isPerAddress := l.Scope == limiter.ScopeIP && len(l.keys) == 1 && !l.readsJSON
	return isPerAddress && l.Kind == limiter.TokenBucket && l.CostFrom == "" && !l.Shadow && !l.dependsOnPlan()
}

// needsUser reports whether the limit can only find its bucket after authentication.
func (l *Limit) needsUser() bool {
	return l.hasNumberFromClaim() || limiter.IsCustomerScope(l.Scope)
}

// isAnonymousWithout reports whether a request that lacks the value for a key is anonymous. A customer who omits a
// header is not, or customers could remove themselves from a bill.
func (l *Limit) isAnonymousWithout(k *key) bool {
	return limiter.IsCustomerScope(k.scope) || !limiter.IsCustomerScope(l.Scope)
}

// counter returns the limit that counts a request: l itself, or its byIP fallback.
func (l *Limit) counter(isAnonymous bool) *limiter.Limit {
	if isAnonymous {
		return &l.byIP
	}
	return &l.Limit
}

// bucketKey returns the caller's values for key_by, separated by commas. The client address replaces a missing value.
func (r *Reservations) bucketKey(l *Limit) (joined string, isAnonymous bool) {
	if l.Scope == limiter.ScopeGlobal {
		return "", false
	}

	for i := range l.keys {
		part := l.shortenPart(&l.keys[i], r.keyValue(&l.keys[i]))
		if part == "" {
			part = r.ipKey()
			isAnonymous = isAnonymous || l.isAnonymousWithout(&l.keys[i])
		}

		part = l.escapePart(part)
		if i == 0 {
			joined = part
		} else {
			joined = joined + "," + part
		}
	}
	return joined, isAnonymous
}

// escapePart escapes the separator in a key that has several parts, so that different values never give the same key.
func (l *Limit) escapePart(part string) string {
	if len(l.keys) == 1 || !strings.ContainsAny(part, ",%") {
		return part
	}
	return strings.ReplaceAll(strings.ReplaceAll(part, "%", "%25"), ",", "%2C")
}

// shortenPart hashes a long header value in a key that has several parts. The limiter would otherwise hash the whole
// key, so a user could hide on a bill behind a long header.
func (l *Limit) shortenPart(k *key, part string) string {
	if len(l.keys) == 1 || k.scope != limiter.ScopeHeader {
		return part
	}

	maxPartBytes := 40 // enough for a UUID, and for a hash
	if k.Kind == reqvalue.JSON {
		maxPartBytes = 64 // enough for a model such as us.anthropic.claude-3-7-sonnet-20250219-v1:0
	}

	// A comma or a percent sign takes three bytes once it is escaped.
	size := len(part) + 2*(strings.Count(part, ",")+strings.Count(part, "%"))
	if size > maxPartBytes {
		return secret.Hash(part)
	}
	return part
}

// keyValue returns the caller's value for a key, or "" if it has none.
func (r *Reservations) keyValue(k *key) string {
	if k.Kind == reqvalue.IP {
		return r.ipKey()
	}

	value, isAPIKey := r.caller.Values.LimitKey(k.Name)

	// Secrets are hashed, because bucket keys appear on the admin port, in the audit log and in Redis. So is a header
	// that imitates a hash, or a client could appear on a bill under the hash of another client's value.
	imitatesHash := k.scope == limiter.ScopeHeader && strings.HasPrefix(value, secret.HashPrefix)
	if (k.isSecret || isAPIKey || imitatesHash) && value != "" {
		return secret.Hash(value)
	}
	return value
}

// RemoveRepeatedKeys removes all but the first value of each header or other request value that a limit uses as a key.
// Call it before a middleware or an authorization service sees the request. Checking a limit removes these values
// anyway, but later, so the middleware could authorize the last of two values while the upstream gets only the first.
func (r *Reservations) RemoveRepeatedKeys() {
	for _, name := range r.route.clientKeys {
		r.caller.Values.RemoveRepeated(name)
	}
}

// removeRepeatedKeysOf is like [Reservations.RemoveRepeatedKeys] for one limit that counts the request.
func (r *Reservations) removeRepeatedKeysOf(l *Limit) {
	for i := range l.keys {
		if k := &l.keys[i]; k.scope == limiter.ScopeHeader {
			r.caller.Values.RemoveRepeated(k.Name)
		}
	}
	if l.split != nil {
		r.caller.Values.RemoveRepeated(l.split.Name)
	}
}

// isSecret reports whether a request value can contain credentials. It does not know which headers and parameters
// are configured for API keys.
func isSecret(name reqvalue.Name) bool {
	if name.Kind == reqvalue.JSON {
		return secret.IsName(name.Field) // the rule for headers would also hide author and user_id
	}
	return name.Kind == reqvalue.Cookie || name.Kind == reqvalue.URI ||
		(name.Kind != reqvalue.Claim && header.IsCredential(name.Field))
}

// addressKey is the bucket key that a resolver has returned for an address.
type addressKey struct {
	resolver *clientip.Resolver
	addr     netip.Addr
	text     string
}

// ipKey returns the bucket key for the caller's address. Formatting it allocates, so the last one is kept for the other
// limits, and for the next request, which in a flood usually has the same address.
func (r *Reservations) ipKey() string {
	resolver := r.route.common.addresses

	last := &r.lastAddress
	if last.text == "" || last.addr != r.caller.IP || last.resolver != resolver {
		*last = addressKey{resolver: resolver, addr: r.caller.IP, text: resolver.LimitKey(r.caller.IP)}
	}
	return last.text
}
