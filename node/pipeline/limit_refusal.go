package pipeline

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// limitRefusals are the refusals of one limit.
type limitRefusals struct {
	exceeded     error
	withoutRedis error // nil unless on_redis_down is closed
	parallel     error // nil unless it counts failures, see [Limit.parallelGuesses]
}

// newLimitRefusals returns the refusals of the limit at a path of the configuration.
func newLimitRefusals(l *Limit, path string) limitRefusals {
	kind := map[limiter.Kind]*problem.Problem{
		limiter.TokenBucket: problem.RateLimited, limiter.Quota: problem.QuotaExceeded, limiter.Concurrency: problem.ConcurrencyExceeded,
	}[l.Kind]
	r := limitRefusals{exceeded: kind.Because("%s", l.describe(path))}
	if l.OnRedisDown == limiter.DownClosed {
		r.withoutRedis = kind.Because("Redis is unavailable, and %s.on_redis_down is closed", path)
	}
	if l.Failures {
		r.parallel = problem.ConcurrencyExceeded.Because("%d logins of the caller are in progress, because %s", l.parallelGuesses().Capacity, l.describe(path))
	}
	return r
}

func (l *Limit) describe(path string) string { return path + " is " + l.Config.Settings() }

// deniedBucket is the bucket that has rejected a request. The zero value means that none has.
type deniedBucket struct {
	name string     // of the limit, as in the header RateLimit-Policy
	key  string     // can contain secrets, see [request.loggedKey]
	keys []limitKey // what the parts of key are
}

// refuseByLimit notes the bucket for the access log, and returns the refusal of its limit.
func (req *request) refuseByLimit(b *limiter.Bucket) error {
	req.outcome.denied = deniedBucket{name: b.Limit.Name}
	l := req.limitOf(b)
	if l == nil { // the built-in limit, see [request.chargeFailedAuth]
		return problem.RateLimited
	}
	req.outcome.denied.key, req.outcome.denied.keys = b.Key, l.keys
	switch {
	case b.Limit == l.parallel:
		return l.refusals.parallel
	case req.outcome.rateLimit.Source == limiter.SourceClosed:
		return cmp.Or(l.refusals.withoutRedis, l.refusals.exceeded)
	case b.Limit != &l.Limit && b.Limit != &l.byIP: // see [Limit.withNumber]
		return fmt.Errorf("%w: the claim of the caller is %d", l.refusals.exceeded, cmp.Or(b.Limit.Rate, b.Limit.Capacity))
	}
	return l.refusals.exceeded
}

// limitOf returns the limit of the route or plan that a bucket belongs to, or nil.
func (req *request) limitOf(b *limiter.Bucket) *Limit {
	owns := func(l *Limit) bool { return b.Limit.ID == l.ID || b.Limit == &l.byIP || b.Limit == l.parallel }
	for _, limits := range [][]*Limit{req.route.Limits, req.snapshot.planLimits(&req.principal)} {
		if i := slices.IndexFunc(limits, owns); i >= 0 {
			return limits[i]
		}
	}
	return nil
}

// refuseAddress notes for the access log that the address of the client has too many failed logins.
func (req *request) refuseAddress(denied limiter.Decision) {
	req.outcome.rateLimit, req.outcome.denied = denied, deniedBucket{name: denied.Limit.Name, key: req.ipKey()}
	if denied.Limit.ID == failedAuthID {
		req.outcome.denied.name = failedAuthID
	}
}

// loggedKey returns the key of the bucket that has rejected the request. It replaces header values by fingerprints, because they can be API
// keys, cookies or passwords. Fingerprints use a random seed, so that readers of the log cannot test guessed passwords against them.
func (req *request) loggedKey() string {
	denied := &req.outcome.denied
	if !slices.ContainsFunc(denied.keys, func(key limitKey) bool { return key.scope == limiter.ScopeHeader }) {
		return denied.key
	}
	parts, address := strings.SplitN(denied.key, ",", len(denied.keys)), req.ipKey() // see escapeComma
	for i, part := range parts {
		if denied.keys[i].scope == limiter.ScopeHeader && part != address { // the address replaces a missing header
			parts[i] = "hidden:" + strconv.FormatUint(maphash.String(req.pipeline.keySeed, part)>>32, 16)
		}
	}
	return strings.Join(parts, ",")
}
