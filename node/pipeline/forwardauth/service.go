// Package forwardauth asks an authorization service whether a request may pass, as Traefik's ForwardAuth, Envoy's
// ext_authz and nginx's auth_request do. So a login page, bot protection or an IP blocklist needs no code in the
// gateway.
//
// The service receives a GET request with the method, the address and selected headers of the client's request. If it
// answers with a 2xx status, the request passes, and the answer can name the user. A 5xx status means that the service
// does not work, and the request is rejected. Any other answer is sent to the client. The gateway always fails closed,
// unless it has a usable cached answer.
//
// A stale answer lets a user pass who may have logged out, so it is only for an outage of the service. The gateway's
// own limits and its lack of CPU are not an outage, because that user can cause them.
//
// Most of its tests are in tests/node/access.
package forwardauth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// maxBody is the largest body of an answer in bytes.
const maxBody = 1 << 20

// ErrUnavailable means that the service gave no usable answer. It wraps the cause.
var ErrUnavailable = errors.New("the authorization service gave no usable answer")

// Service is an authorization service. It is safe for concurrent use.
type Service struct {
	config   config.ForwardAuth
	upstream *proxy.Forwarder
	path     string
	query    string // from the URL, including the "?"
	now      func() time.Time
	answers  *cache // nil if caching is off
	hang     hangDetector
}

// New returns a service, or an error if its URL is invalid. backends holds the connections to the service and its
// circuit breaker, and answers holds its cached answers.
func New(c config.ForwardAuth, backends *proxy.Proxy, answers *Store, now func() time.Time) (*Service, error) {
	address, err := url.Parse(c.URL)
	if err != nil {
		return nil, err
	}

	upstream := proxy.DefaultUpstreamConfig()
	upstream.URL = address.Scheme + "://" + address.Host
	upstream.TimeoutMS = c.TimeoutMS
	upstream.IdleTimeoutMS = c.TimeoutMS

	s := &Service{
		config:   c,
		upstream: backends.Forwarder("forward_auth", upstream),
		path:     address.EscapedPath(),
		now:      now,
	}
	if s.path == "" {
		s.path = "/"
	}
	if address.RawQuery != "" {
		s.query = "?" + address.RawQuery
	}
	if c.TTLS > 0 {
		s.answers = newCache(c, answers)
	}
	return s, nil
}

// Upstream returns the forwarder that holds the connections to the service.
func (s *Service) Upstream() *proxy.Forwarder { return s.upstream }

// Question describes the client request to authorize.
type Question struct {
	Header *fasthttp.RequestHeader
	Method string
	// URI is the canonical path and the query, as the upstream receives them.
	URI    string
	Client proxy.Client
	// Identity holds the user's verified claims. The service receives them as an upstream does.
	Identity []auth.Header
	// Remove lists the headers that the service must not receive from the client.
	Remove []string
	// Verifier turns the user that the service names into a principal.
	Verifier *auth.Verifier
	// OnStart is called before the service is asked. It can add a request ID and a trace. If it returns an error, the
	// service is not asked. That alone is no failure of the service, or a stale answer could let a revoked user pass.
	OnStart func(*proxy.Exchange) error
}

// Answer is what the service has decided.
type Answer struct {
	// Denial is the response for the client if the request is rejected. It is nil if the request may pass.
	Denial *fasthttp.Response
	// Headers are sent to the upstream. An empty value removes the client's header of that name.
	Headers []proxy.Header
	// Cookies are Set-Cookie values for the client.
	Cookies []string
	// User is the zero value if the service does not name the user.
	User auth.Principal
}

// outcome is what a call says about the service.
type outcome uint8

const (
	answered  outcome = iota // the service has responded without a 5xx, even if its answer cannot be used
	outage                   // the service is unreachable, broken or too slow
	heldBack                 // a limit that all clients share has stopped or delayed the call, so it says nothing
	abandoned                // the client has left, has run out of time, or has reached its own limit
)

// Ask calls the service, unless the answer is cached. If there is no usable answer, not even a stale one, the error
// wraps [ErrUnavailable]. Any other error comes from [Question.OnStart], wraps [proxy.ErrClientLimit], or means that
// ctx was canceled or has expired.
func (s *Service) Ask(ctx context.Context, q Question) (Answer, error) {
	request := fasthttp.AcquireRequest()
	defer header.ReleaseRequest(request)

	for _, name := range s.config.RequestHeaders {
		for _, value := range q.Header.PeekAll(name) {
			header.Add(&request.Header, []byte(name), value)
		}
	}

	if s.answers == nil {
		answer, _, err := s.send(ctx, request, &q)
		return answer, err
	}

	key := s.keyOf(&q)
	cached, use := s.answers.get(key, s.now())
	if use == useAnswer {
		return cached, nil
	}

	answer, result, err := s.send(ctx, request, &q)
	if err == nil {
		s.answers.put(key, answer, s.now())
		return answer, nil
	}
	if result == answered {
		s.answers.delete(key)
		return Answer{}, err
	}

	// Fall back to the stale answer, if stale_if_error_s allows it. A service that hangs fills the shared limits too.
	// So if one of them has held the call back, the calls of others say whether it does.
	hasServiceFailed := result == outage || (result == heldBack && s.hang.isHanging(s.now()))
	isStillValid := s.answers.giveUp(key, s.now(), hasServiceFailed)
	if use == revalidateAnswer && hasServiceFailed && isStillValid {
		return cached, nil
	}
	return Answer{}, err
}

// Recall returns the cached answer to a question, if it can be used without revalidation. It never calls the service.
func (s *Service) Recall(q Question) (answer Answer, ok bool) {
	if s.answers == nil {
		return Answer{}, false
	}

	key := s.keyOf(&q)
	answer, use := s.answers.get(key, s.now())
	if use == revalidateAnswer {
		// get has assigned the revalidation to this request. Give it up, so that the next Ask does it.
		const hasServiceFailed = false
		s.answers.giveUp(key, s.now(), hasServiceFailed)
	}
	return answer, use == useAnswer
}

// send asks the service and waits for the whole answer.
func (s *Service) send(ctx context.Context, request *fasthttp.Request, q *Question) (Answer, outcome, error) {
	response := &fasthttp.Response{}
	exchange := &proxy.Exchange{
		Request:  request,
		Response: response,
		Path:     s.path,
		Query:    s.query,
		Client:   q.Client,
		Remove:   q.Remove,
		Headers: []proxy.Header{
			{Name: "X-Forwarded-Method", Value: q.Method},
			{Name: "X-Forwarded-Uri", Value: q.URI},
		},
	}
	for _, h := range q.Identity {
		exchange.Headers = append(exchange.Headers, proxy.Header(h))
	}
	if err := q.OnStart(exchange); err != nil {
		return Answer{}, heldBack, err
	}

	timeout := time.Duration(s.config.TimeoutMS) * time.Millisecond
	exchange.ConnectTimeout = timeout // there is no retry for which a shorter one could save time

	deadline := time.Now().Add(timeout)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	began := s.now()
	call, err := s.upstream.Forward(callCtx, exchange)
	if call.Status != 0 {
		s.hang.recordResponse(s.now())
	}
	if err == nil {
		// Forward only limits the time until the header and between reads. Apply timeout_ms to the whole body too.
		bodyTimer := time.AfterFunc(time.Until(deadline), cancel)
		defer bodyTimer.Stop()
		err = readAnswer(response)
	}
	if err == nil && response.StatusCode() >= fasthttp.StatusInternalServerError {
		err = fmt.Errorf("status %d", response.StatusCode())
	}
	if err == nil {
		answer, err := s.parseAnswer(response, q.Verifier)
		return answer, answered, err
	}

	// If the client is the cause, do not report the service as unavailable.
	clientDeadline, hasDeadline := ctx.Deadline()
	hasClientLeft := ctx.Err() != nil || (hasDeadline && time.Until(clientDeadline) <= 0)
	if hasClientLeft || errors.Is(err, proxy.ErrClientLimit) {
		return Answer{}, abandoned, err
	}

	if call.WasSent && !call.HasLagged && errors.Is(err, proxy.ErrTimeout) {
		s.hang.recordTimeout(began, s.now())
	}

	// Do not wrap err. It can be context.Canceled from bodyTimer, which callers would mistake for a client disconnect.
	//nolint:errorlint // see above
	return Answer{}, outcomeOf(&call, err), fmt.Errorf("%w: %v", ErrUnavailable, err)
}

// outcomeOf returns what a call that has failed with err says about the service.
func outcomeOf(call *proxy.Result, err error) outcome {
	switch {
	case call.Status >= fasthttp.StatusInternalServerError:
		return outage
	case call.Status != 0:
		return answered // with a rejection whose body is too large or too slow
	case call.Tries == 0:
		return outage // the service has no address, or its breaker is open
	case errors.Is(err, proxy.ErrTimeout) && call.Waited > 0:
		return heldBack // the queue for a connection has taken a part of timeout_ms
	case call.HasLagged:
		return heldBack // clients share the node's CPU too
	case call.HasUpstreamFailed:
		return outage
	case call.WasSent:
		return answered // with a header that is too large
	}
	return heldBack // the connections or the node's sockets are used up
}

// readAnswer reads the body of a rejection into memory. The body of a 2xx response is not needed, and is only closed.
func readAnswer(response *fasthttp.Response) error {
	if !response.IsBodyStream() {
		return nil
	}
	defer response.CloseBodyStream() //nolint:errcheck // everything needed was read

	if isPass(response) {
		return nil
	}

	body, err := io.ReadAll(io.LimitReader(response.BodyStream(), maxBody+1))
	if err != nil {
		return err
	}
	if len(body) > maxBody {
		return fmt.Errorf("the body has more than %d bytes", maxBody)
	}

	_ = response.CloseBodyStream()
	response.SetBodyRaw(body)
	return nil
}

// isPass reports whether the service lets the request pass, which it does with any 2xx status.
func isPass(response *fasthttp.Response) bool {
	return response.StatusCode() >= fasthttp.StatusOK && response.StatusCode() < fasthttp.StatusMultipleChoices
}

// parseAnswer turns the service's response into an Answer. It fails if the response names an invalid user.
func (s *Service) parseAnswer(response *fasthttp.Response, verifier *auth.Verifier) (Answer, error) {
	if !isPass(response) {
		return Answer{Denial: response}, nil
	}

	var answer Answer
	h := &response.Header
	for _, name := range s.config.UpstreamHeaders {
		answer.Headers = append(answer.Headers, proxy.Header{Name: name, Value: joinValues(h.PeekAll(name))})
	}
	for _, cookie := range h.Cookies() {
		answer.Cookies = append(answer.Cookies, string(cookie))
	}

	user := joinValues(h.PeekAll(s.config.UserHeader))
	if s.config.UserHeader == "" || user == "" {
		return answer, nil
	}

	claims := map[string]string{}
	for claim, name := range s.config.Claims {
		claims[claim] = joinValues(h.PeekAll(name))
	}

	principal, err := verifier.Identify(user, claims)
	if err != nil {
		return Answer{}, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	answer.User = principal
	return answer, nil
}

func joinValues(values [][]byte) string {
	texts := make([]string, len(values))
	for i, value := range values {
		texts[i] = string(value)
	}
	return strings.Join(texts, ", ")
}
