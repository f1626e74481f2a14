// Package forwardauth asks an authorization service whether a request may pass, as Traefik's ForwardAuth,
// Envoy's ext_authz and nginx's auth_request do. So a login page, bot protection or an IP blocklist needs
// no code in the gateway.
//
// The service receives a GET request with the method, the address and chosen headers of the client's request. If it
// answers with a 2xx status, the request passes, and the answer can name the user. The client gets any other answer,
// except for 5xx: they mean that the service does not work, and the request is denied. The gateway always fails closed,
// unless it has a usable cached answer.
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
	identify Identify
	now      func() time.Time
	answers  *cache // nil: no caching
}

// Identify returns the user with a name and claims, see [auth.Verifier.Identify].
type Identify func(user string, claims map[string]string) (auth.Principal, error)

// New returns a service. Its connections and its circuit breaker belong to backends.
func New(c config.ForwardAuth, backends *proxy.Proxy, identify Identify, now func() time.Time) (*Service, error) {
	u, err := url.Parse(c.URL)
	if err != nil {
		return nil, err
	}
	to := proxy.DefaultUpstreamConfig()
	to.URL, to.TimeoutMS, to.IdleTimeoutMS = u.Scheme+"://"+u.Host, c.TimeoutMS, c.TimeoutMS
	s := &Service{
		config:   c,
		upstream: backends.Forwarder("forward_auth", to),
		path:     u.EscapedPath(),
		identify: identify,
		now:      now,
	}
	if s.path == "" {
		s.path = "/"
	}
	if u.RawQuery != "" {
		s.query = "?" + u.RawQuery
	}
	if c.TTLS > 0 {
		s.answers = newCache(c)
	}
	return s, nil
}

// Upstream returns the connections to the service.
func (s *Service) Upstream() *proxy.Forwarder { return s.upstream }

// Question describes the client request to authorize.
type Question struct {
	Header      *fasthttp.RequestHeader
	Method, URI string // URI is the canonical path and the query, as the upstream receives them
	Client      proxy.Client
	// Identity has the verified claims of the user. The service receives them as an upstream does.
	Identity []auth.Header
	// Remove lists the headers that the service must not receive from the client.
	Remove []string
	// OnStart is called before the service is asked. It can add a request ID and a trace.
	OnStart func(*proxy.Exchange)
}

// Answer is what the service has decided.
type Answer struct {
	Denial  *fasthttp.Response // for the client; nil: the request may pass
	Headers []proxy.Header     // for the upstream; an empty value removes the header of the client
	Cookies []string           // Set-Cookie headers for the client
	User    auth.Principal     // empty: the service does not name the user
}

// Ask calls the service, unless the answer is cached.
func (s *Service) Ask(ctx context.Context, q Question) (Answer, error) {
	request := fasthttp.AcquireRequest()
	defer fasthttp.ReleaseRequest(request)
	for _, name := range s.config.RequestHeaders {
		for _, value := range q.Header.PeekAll(name) {
			header.Add(&request.Header, []byte(name), value)
		}
	}
	if s.answers == nil {
		return s.send(ctx, request, &q)
	}
	key := s.keyOf(&q)
	old, use := s.answers.get(key, s.now())
	if use == useAnswer {
		return old, nil
	}
	answer, err := s.send(ctx, request, &q)
	if err == nil {
		s.answers.put(key, answer, s.now())
		return answer, nil
	}
	if holds := s.answers.giveUp(key, s.now(), errors.Is(err, ErrUnavailable)); holds && errors.Is(err, ErrUnavailable) && use == revalidateAnswer {
		return old, nil
	}
	return Answer{}, err
}

// Recall returns the cached answer to a question, if there is one.
func (s *Service) Recall(q Question) (answer Answer, ok bool) {
	if s.answers == nil {
		return Answer{}, false
	}
	key := s.keyOf(&q)
	answer, use := s.answers.get(key, s.now())
	if use == revalidateAnswer {
		s.answers.giveUp(key, s.now(), false)
	}
	return answer, use == useAnswer
}

// send asks the service and waits for the whole answer.
func (s *Service) send(ctx context.Context, request *fasthttp.Request, q *Question) (Answer, error) {
	response := &fasthttp.Response{}
	exchange := &proxy.Exchange{
		Request:  request,
		Response: response,
		Path:     s.path,
		Query:    s.query,
		Client:   q.Client,
		Remove:   q.Remove,
		Headers:  []proxy.Header{{Name: "X-Forwarded-Method", Value: q.Method}, {Name: "X-Forwarded-Uri", Value: q.URI}},
	}
	for _, h := range q.Identity {
		exchange.Headers = append(exchange.Headers, proxy.Header(h))
	}
	q.OnStart(exchange)
	deadline := time.Now().Add(time.Duration(s.config.TimeoutMS) * time.Millisecond)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, err := s.upstream.Forward(callCtx, exchange)
	if err == nil {
		defer time.AfterFunc(time.Until(deadline), cancel).Stop() // a slow body has no other time limit
		err = readAnswer(response)
	}
	if err == nil && response.StatusCode() >= fasthttp.StatusInternalServerError {
		err = fmt.Errorf("status %d", response.StatusCode())
	}
	switch end, hasEnd := ctx.Deadline(); {
	case err == nil:
		return s.answer(response)
	case ctx.Err() != nil, hasEnd && time.Until(end) <= 0:
		// The client has given up, which says nothing about the service.
		return Answer{}, err
	}
	return Answer{}, fmt.Errorf("%w: %v", ErrUnavailable, err) //nolint:errorlint // the cause may be a cancellation, but not by the client
}

// readAnswer reads the body of a denial. Other answers need none.
func readAnswer(response *fasthttp.Response) error {
	if !response.IsBodyStream() {
		return nil
	}
	defer response.CloseBodyStream() //nolint:errcheck // everything needed was read
	if isPass(response) {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(response.BodyStream(), maxBody+1))
	switch {
	case err != nil:
		return err
	case len(body) > maxBody:
		return fmt.Errorf("the body has more than %d bytes", maxBody)
	}
	_ = response.CloseBodyStream()
	response.SetBodyRaw(body)
	return nil
}

func isPass(response *fasthttp.Response) bool {
	return response.StatusCode() >= fasthttp.StatusOK && response.StatusCode() < fasthttp.StatusMultipleChoices
}

func (s *Service) answer(response *fasthttp.Response) (Answer, error) {
	if !isPass(response) {
		return Answer{Denial: response}, nil
	}
	var a Answer
	h := &response.Header
	for _, name := range s.config.UpstreamHeaders {
		a.Headers = append(a.Headers, proxy.Header{Name: name, Value: joinValues(h.PeekAll(name))})
	}
	for _, cookie := range h.Cookies() { // PeekAll would join them
		a.Cookies = append(a.Cookies, string(cookie))
	}
	user := joinValues(h.PeekAll(s.config.UserHeader))
	if s.config.UserHeader == "" || user == "" {
		return a, nil
	}
	claims := map[string]string{}
	for claim, name := range s.config.Claims {
		claims[claim] = joinValues(h.PeekAll(name))
	}
	var err error
	if a.User, err = s.identify(user, claims); err != nil {
		return Answer{}, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return a, nil
}

func joinValues(values [][]byte) string {
	texts := make([]string, len(values))
	for i, value := range values {
		texts[i] = string(value)
	}
	return strings.Join(texts, ", ")
}
