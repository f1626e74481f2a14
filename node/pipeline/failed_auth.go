package pipeline

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

const (
	// failedAuthID identifies the limit of failed authentications on routes without a limit per IP address.
	failedAuthID = "failed_auth"
	// failedAuthRPS is its rate.
	failedAuthRPS = 20

	// maxGuesses is how many wrong credentials a client can send in authBlockTime after it has exceeded the limit of failed
	// authentications. To verify one takes up to 1 ms for each guessBytes, mostly for claims that are made to be slow.
	maxGuesses = 100
	// guessBytes is the size of credentials that counts as one guess. Larger ones count as several.
	guessBytes = 8 << 10
	// authBlockTime is the period for maxGuesses.
	authBlockTime = time.Second
	// maxAuthBlocks bounds the memory. More clients are not blocked, but their failures are still limited.
	maxAuthBlocks = 10_000
)

// authBlocks count the wrong credentials of clients that have exceeded the limit of failed authentications. After maxGuesses, new
// credentials are not verified for a moment. Otherwise a client could go on guessing, and each guess would cost CPU time. Until
// then, others behind the same address can log in.
type authBlocks struct {
	count atomic.Int32 // length of byClient; mostly 0, so that the lock is not needed

	mu       sync.Mutex
	byClient map[authBlockKey]*authBlock
}

// authBlockKey is a client, and who has rejected its credentials. So failures at one middleware block nothing else.
type authBlockKey struct {
	client string // the key of the limit
	route  string // whose middleware or authorization service has rejected them, or ofTokens
}

// ofTokens stands for the gateway's own verification of tokens, on all routes.
const ofTokens = ""

type authBlock struct {
	denied  limiter.Decision
	guesses int
	until   time.Time
}

// addGuesses counts wrong credentials.
func (a *authBlocks) addGuesses(client authBlockKey, guesses int, denied limiter.Decision, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if block := a.byClient[client]; block != nil && now.Before(block.until) {
		block.guesses += guesses
		return
	}
	if len(a.byClient) >= maxAuthBlocks {
		for other, block := range a.byClient {
			if !now.Before(block.until) {
				delete(a.byClient, other)
			}
		}
	}
	if len(a.byClient) < maxAuthBlocks {
		if a.byClient == nil {
			a.byClient = map[authBlockKey]*authBlock{}
		}
		a.byClient[client] = &authBlock{denied: denied, guesses: guesses, until: now.Add(authBlockTime)}
	}
	a.count.Store(int32(len(a.byClient)))
}

// find returns the decision to repeat if the client is blocked.
func (a *authBlocks) find(client authBlockKey, now time.Time) (denied limiter.Decision, blocked bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	block := a.byClient[client]
	if block == nil {
		return limiter.Decision{}, false
	}
	if !now.Before(block.until) {
		delete(a.byClient, client)
		a.count.Store(int32(len(a.byClient)))
		return limiter.Decision{}, false
	}
	denied = block.denied
	denied.RetryAfter = block.until.Sub(now)
	return denied, block.guesses >= maxGuesses
}

// checkAuthBlock returns an error if the client has sent too many wrong credentials, and what the response then says.
func (req *request) checkAuthBlock(route string) (denied limiter.Decision, err error) {
	blocks := &req.pipeline.authBlocks
	if blocks.count.Load() == 0 {
		return limiter.Decision{}, nil
	}
	denied, blocked := blocks.find(authBlockKey{req.ipKey(), route}, req.pipeline.options.Now())
	if !blocked {
		return limiter.Decision{}, nil
	}
	denied.Join(&req.outcome.rateLimit)
	return denied, problem.RateLimited.Because("the address has sent %d wrong credentials within %s above the limit for failed logins", maxGuesses, authBlockTime)
}

// chargeFailedAuth charges a failed authentication to a limit per IP address only, so that unauthenticated traffic
// cannot use up the limits of real users. The cause is nil if a middleware or the authorization service has denied the request.
//
// Guesses that a limit of the route counts are charged only there. Otherwise, those above the other limit would get a 429, which counts for
// nothing, while the right password is accepted.
func (req *request) chargeFailedAuth(cause error, status int) error {
	if isCounted, err := req.chargeGuess(cause, status); err != nil {
		return err
	} else if isCounted {
		return cause
	}
	defer req.reserved.commitFrom(len(req.reserved.list))
	if err := req.charge([]limiter.Bucket{{Limit: req.route.failedAuthLimit, Key: req.ipKey(), Cost: 1, NoWait: true}}); err != nil {
		if cause == nil || errors.Is(cause, auth.ErrInvalid) { // and not only a missing token or scope
			header := &req.ctx.Request.Header
			size := len(header.Peek(fasthttp.HeaderAuthorization)) + len(header.Peek(fasthttp.HeaderCookie))
			key := authBlockKey{req.ipKey(), ofTokens}
			if cause == nil {
				key.route = req.label
			}
			req.pipeline.authBlocks.addGuesses(key, 1+size/guessBytes, req.outcome.rateLimit, req.pipeline.options.Now())
		}
		req.refuseAddress(req.outcome.rateLimit)
		if req.outcome.rateLimit.Source == limiter.SourceClosed {
			return err
		}
		return req.route.errFailedAuth
	}
	return cause
}
