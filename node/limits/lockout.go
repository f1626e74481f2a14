package limits

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

const (
	// failedAuthID identifies the limit of failed authentications on routes without a limit per IP address.
	failedAuthID = "failed_auth"
	// failedAuthRPS is its rate.
	failedAuthRPS = 20

	// maxAttempts is how many wrong credentials a client can send in lockoutTime above the limit of failed authentications.
	maxAttempts = 100
	// attemptBytes is the size of credentials that counts as one attempt. Larger ones count as several, because verifying
	// takes up to 1 ms for this size, mostly for claims that are made to be slow.
	attemptBytes = 8 << 10
	// lockoutTime is the period for maxAttempts.
	lockoutTime = time.Second
	// maxLockouts bounds the memory. Further clients are not locked out, but their failures are still limited.
	maxLockouts = 10_000
)

var (
	errFailedAuth = problem.RateLimited.Because("too many failed logins; a route without an ip limit allows %d per second and address", failedAuthRPS)
	errLockedOut  = problem.RateLimited.Because("the address has sent %d wrong credentials within %s above the limit for failed logins", maxAttempts, lockoutTime)
)

// Verifier is who checks credentials. A lockout holds for one of them, so that failures at one middleware block nothing else.
type Verifier int

const (
	// Internal is the gateway's own verification of tokens, on all routes.
	Internal Verifier = iota
	// External is the middleware and the authorization service of the route.
	External
)

// lockouts count the wrong credentials of clients that have exceeded the limit of failed authentications. After maxAttempts,
// new credentials are not verified for a moment, because each attempt costs CPU time. Until then, others behind the same
// address can log in.
type lockouts struct {
	count atomic.Int32 // length of byClient; mostly 0, so that the lock is not needed

	mu       sync.Mutex
	byClient map[lockoutKey]*lockout
}

type lockoutKey struct {
	address string
	route   string // empty for [Internal]
}

type lockout struct {
	decision limiter.Decision // of the first attempt, for the headers of later responses
	attempts int
	until    time.Time
}

func (r *Reservations) lockoutKey(v Verifier) lockoutKey {
	if v == External {
		return lockoutKey{r.ipKey(), r.route.label}
	}
	return lockoutKey{address: r.ipKey()}
}

// countAttempt counts the wrong credentials of a request that the limit of failed authentications has just rejected.
func (r *Reservations) countAttempt(v Verifier) {
	h := r.caller.Header
	attempts := 1 + (len(h.Peek(fasthttp.HeaderAuthorization))+len(h.Peek(fasthttp.HeaderCookie)))/attemptBytes
	all, client, now := &r.enforcer.lockouts, r.lockoutKey(v), r.enforcer.now()
	all.mu.Lock()
	defer all.mu.Unlock()
	if l := all.byClient[client]; l != nil && now.Before(l.until) {
		l.attempts += attempts
		return
	}
	if len(all.byClient) >= maxLockouts {
		maps.DeleteFunc(all.byClient, func(_ lockoutKey, l *lockout) bool { return !now.Before(l.until) })
	}
	if len(all.byClient) < maxLockouts {
		all.byClient[client] = &lockout{decision: r.Decision, attempts: attempts, until: now.Add(lockoutTime)}
	}
	all.count.Store(int32(len(all.byClient)))
}

// CheckLockout returns an error if the address has sent too many wrong credentials to a verifier. Only then it calls
// isKnown, which reports whether the credentials of the request have been accepted before; these pass.
func (r *Reservations) CheckLockout(v Verifier, isKnown func() bool) error {
	all := &r.enforcer.lockouts
	if all.count.Load() == 0 {
		return nil
	}
	decision, isLockedOut := all.find(r.lockoutKey(v), r.enforcer.now())
	if !isLockedOut || isKnown() {
		return nil
	}
	decision.Join(&r.Decision)
	r.Decision = decision
	r.rejectAddress()
	return errLockedOut
}

// find returns the decision to repeat if the client is locked out.
func (all *lockouts) find(client lockoutKey, now time.Time) (decision limiter.Decision, isLockedOut bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	l := all.byClient[client]
	if l == nil || !now.Before(l.until) {
		delete(all.byClient, client)
		all.count.Store(int32(len(all.byClient)))
		return limiter.Decision{}, false
	}
	decision = l.decision
	decision.RetryAfter = l.until.Sub(now)
	return decision, l.attempts >= maxAttempts
}
