package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	// callTimeout bounds each call to the CA. acmez makes up to three tries.
	callTimeout = 20 * time.Second
	// pollInterval is how often an order or a validation is checked if the CA sends no Retry-After.
	pollInterval = 500 * time.Millisecond
	// maxResponseBytes bounds a response of the CA. A chain of certificates has a few kB.
	maxResponseBytes = 1 << 20
)

// newTransport returns the default of [Options.Transport].
func newTransport(roots *x509.CertPool) http.RoundTripper {
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		TLSClientConfig:     &tls.Config{RootCAs: roots},
		TLSHandshakeTimeout: callTimeout,
		IdleConnTimeout:     callTimeout,
	}
}

// session is the client for one order, or for one question to the CA. Only one goroutine uses it. It keeps what acmez
// does not report about the last response.
type session struct {
	*acme.Client

	transport  http.RoundTripper
	lastStatus int // 0 if the last call got no response
	retryAfter string
}

func newSession(opts *Options) *session {
	s := &session{transport: opts.Transport}
	s.Client = &acme.Client{
		Directory:    opts.DirectoryURL,
		HTTPClient:   &http.Client{Transport: s, Timeout: callTimeout},
		UserAgent:    "api-gateway",
		PollInterval: pollInterval,
	}
	return s
}

// RoundTrip implements [http.RoundTripper].
func (s *session) RoundTrip(req *http.Request) (*http.Response, error) {
	s.lastStatus = 0
	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}

	s.lastStatus = resp.StatusCode
	s.retryAfter = resp.Header.Get("Retry-After")
	resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseBytes)
	return resp, nil
}

// isRefused reports whether err, the error of the last call, means that repeating the call would be in vain.
func (s *session) isRefused(err error) bool {
	isClientError := s.lastStatus >= http.StatusBadRequest && s.lastStatus < http.StatusInternalServerError
	isTemporary := s.lastStatus == http.StatusTooManyRequests || hasType(err, acme.ProblemTypeBadNonce)
	return err != nil && isClientError && !isTemporary
}

// withRetryAfter adds the CA's Retry-After to the error of the last call, which can be nil.
func (s *session) withRetryAfter(err error) error {
	asksForPause := s.lastStatus == http.StatusTooManyRequests || s.lastStatus == http.StatusServiceUnavailable
	if err == nil || !asksForPause {
		return err
	}

	return &retryAfterError{error: err, until: s.retryAfterTime()}
}

// retryAfterTime returns the Retry-After of the last response, or the zero time if it has none.
func (s *session) retryAfterTime() time.Time {
	if seconds, err := strconv.ParseInt(s.retryAfter, 10, 32); err == nil {
		return time.Now().Add(time.Duration(seconds) * time.Second)
	}

	date, _ := http.ParseTime(s.retryAfter)
	return date
}

// getJSON reads a resource of the CA that needs no account.
func (s *session) getJSON(ctx context.Context, url string, result any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", s.UserAgent)

	resp, err := s.HTTPClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("the certificate authority responds with the status %d", resp.StatusCode)
	}
	return json.NewDecoder(resp.Body).Decode(result)
}

// retryAfterError is an error of the CA with the time at which it wants the next call.
type retryAfterError struct {
	error

	until time.Time
}

// Unwrap returns the error of the CA.
func (e *retryAfterError) Unwrap() error { return e.error }

// retryAfter returns how much is left of the CA's Retry-After, up to longPause. It returns 0 for other errors.
func retryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*retryAfterError](err); ok {
		return min(max(time.Until(e.until), 0), longPause)
	}
	return 0
}

// hasType reports whether err is a problem that the CA has reported with this type.
func hasType(err error, problemType string) bool {
	problem, isFromCA := errors.AsType[acme.Problem](err)
	return isFromCA && problem.Type == problemType
}

// describe returns the text of an error for the status and the log: one printable line of bounded length. The text can
// come from the CA, which in turn quotes whatever server the domain leads to.
func describe(err error) string {
	text := certfile.WithAdvice(err, "server.tls.acme.ca_file").Error()
	if problem, isFromCA := errors.AsType[acme.Problem](err); isFromCA {
		text = describeProblem(problem)
	}

	// URLs can contain tokens. But with these two problems, the CA sends the operator a link, such as the one that
	// lifts the pause of a domain at Let's Encrypt.
	if !hasType(err, acme.ProblemTypeRateLimited) && !hasType(err, acme.ProblemTypeUserActionRequired) {
		text = secret.InError(text)
	}
	return telemetry.Sanitize(strings.Join(strings.Fields(text), " "))
}

func describeProblem(problem acme.Problem) string {
	parts := []string{
		"the certificate authority reports",
		strings.TrimPrefix(problem.Type, acme.ProblemTypeNamespace) + ":",
		problem.Detail,
	}
	for _, subproblem := range problem.Subproblems {
		parts = append(parts, subproblem.Detail)
	}
	return strings.Join(append(parts, problem.Instance), " ")
}
