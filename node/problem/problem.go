// Package problem lists the errors with which the gateway itself responds. Clients receive them as
// application/problem+json (RFC 9457). The request pipeline, the listener and the OpenAPI document all
// read this one table.
package problem

import (
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
)

// Problem is an error as clients see it. The cause is only logged.
type Problem struct {
	Status int
	Code   string // machine-readable; never changes
	Title  string // human-readable; may change

	// Setting is the setting that usually causes this problem. It is shown to operators if the error itself names no
	// setting.
	Setting setting.Name

	bodyStart string // the body up to the request ID, which is encoded once because floods are made of errors
}

// Error returns the code.
func (p *Problem) Error() string { return p.Code }

// Phrase returns the title for use inside a sentence, such as "authentication is required".
func (p *Problem) Phrase() string {
	title := strings.TrimSuffix(p.Title, ".")
	if strings.HasPrefix(title, "HTTP") || title == "" {
		return title
	}
	return strings.ToLower(title[:1]) + title[1:]
}

// Because returns an error that wraps p and adds a reason for the log, which clients do not see. The reason should name
// the setting that causes the rejection, and its value. Pass the name as a [setting.Path], so that [setting.Of] can
// find it in the error later.
func (p *Problem) Because(format string, args ...any) error {
	return fmt.Errorf("%w: %w", p, setting.Errorf(format, args...))
}

// WithProxyHint adds a hint about server.trusted_proxies to a [TooManyConnections] error. The usual cause of that error
// is a load balancer that is not listed there, so that all clients behind it count as one address.
func WithProxyHint(err error) error {
	return fmt.Errorf("%w; if the client is a load balancer, add it to server.trusted_proxies", err)
}

// The problems, ordered by status.
//
//nolint:gochecknoglobals // constants
var (
	all []*Problem // in the order of their definition

	BadPath              = define(400, "bad-path", "The request path is invalid.")
	AmbiguousPath        = define(400, "ambiguous-path", "Some servers would use this request for another route.")
	BadRequest           = define(400, "bad-request", "The request is malformed.")
	BadJSON              = define(400, "bad-json", "The request must have its fields once, in one valid JSON object in the body.")
	BadUsageQuery        = define(400, "bad-usage-query", "The parameter by must list day, route or split. The parameters from and to must be recent dates such as 2026-11-30, with at most 50000 rows between them.")
	BadDestination       = define(400, "bad-destination", "The destination is outside the part of the server that the request is for.")
	Trailers             = define(400, "trailers", "Trailers in requests are not supported.")
	AmbiguousCredentials = define(400, "ambiguous-credentials", "The request has several credentials of the same kind.")
	TokenMissing         = define(401, "token-missing", "Authentication is required.")
	TokenInvalid         = define(401, "token-invalid", "The credentials are invalid.")
	Forbidden            = define(403, "forbidden", "Insufficient permissions.")
	AddressDenied        = define(403, "address-denied", "Access from this IP address is not allowed.")
	JSONDenied           = define(403, "json-denied", "A field of the request body is missing, or has a value that is not allowed.")
	Blocked              = define(403, "blocked", "Access is blocked.")
	NoRoute              = define(404, "no-route", "No route matches this path.").causedBy(setting.Path("routes"))
	MethodNotAllowed     = define(405, "method-not-allowed", "The method is not allowed for this path.")
	RequestTimeout       = define(408, "request-timeout", "The request did not arrive in time.")
	BodyTooLarge         = define(413, "body-too-large", "The request body is too large.")
	EncodedBody          = define(415, "encoded-body", "The request body must be sent without a Content-Encoding.")
	NotJSON              = define(415, "not-json", "The request body must be sent as application/json, in UTF-8.")
	TooManyConnections   = define(429, "too-many-connections", "Too many connections or requests in progress from this IP address.")
	RateLimited          = define(429, "rate-limited", "Too many requests.")
	QuotaExceeded        = define(429, "quota-exceeded", "The quota is used up.")
	QuotaUnavailable     = define(429, "quota-unavailable", "The quota cannot be checked right now.")
	ConcurrencyExceeded  = define(429, "concurrency-exceeded", "The concurrency limit has been reached.")
	HeadersTooLarge      = define(431, "headers-too-large", "The request headers are too large.")
	ClientClosedRequest  = define(499, "client-closed-request", "The client closed the connection.")
	Internal             = define(500, "internal", "Internal gateway error.")
	UpstreamFailed       = define(502, "upstream-failed", "The upstream could not be reached or sent an invalid response.").causedBy(setting.OfRoute("upstream"))
	KeysUnavailable      = define(503, "keys-unavailable", "Credentials cannot be verified at the moment.")
	AuthUnavailable      = define(503, "auth-unavailable", "Requests cannot be authorized at the moment.")
	UsageUnavailable     = define(503, "usage-unavailable", "The usage cannot be read at the moment.")
	Overloaded           = define(503, "overloaded", "Too many concurrent requests.")
	NoUpstream           = define(503, "no-upstream", "No upstream is available.").causedBy(setting.OfRoute("upstream"))
	CircuitOpen          = define(503, "circuit-open", "The upstream is unavailable (circuit breaker open).").causedBy(setting.OfRoute("breaker"))
	UpstreamTimeout      = define(504, "upstream-timeout", "The upstream did not respond in time.")
	NotCached            = define(504, "not-cached", "The response is not in the cache, and the request allows only a cached response.")
	HTTPVersion          = define(505, "http-version", "HTTP version not supported.")
)

// AmbiguousSuffix is [AmbiguousPath] for a path such as /app.js beside a protected /app. Honest requests meet it too,
// so its title says what to do.
//
//nolint:gochecknoglobals // a constant
var AmbiguousSuffix = New(AmbiguousPath.Status, AmbiguousPath.Code,
	"Some servers would ignore the suffix of this path, so it needs a route of its own.")

// CreditUsedUp is [QuotaExceeded] for a quota that never resets. It has the same code, so that clients which handle a
// used-up quota handle it too.
//
//nolint:gochecknoglobals // a constant
var CreditUsedUp = New(QuotaExceeded.Status, QuotaExceeded.Code, "The credit is used up.")

// CodeRejected is the code of an error for which a middleware has chosen the status and the title.
const CodeRejected = "rejected"

// All returns every problem, in the order of their statuses. The caller must not modify the slice.
func All() []*Problem { return all }

// New returns a problem that [All] does not list.
func New(status int, code, title string) *Problem {
	p := &Problem{Status: status, Code: code, Title: title}
	p.bodyStart = p.encodeStart()
	return p
}

func define(status int, code, title string) *Problem {
	p := New(status, code, title)
	all = append(all, p)
	return p
}

func (p *Problem) causedBy(name setting.Name) *Problem {
	p.Setting = name
	return p
}
