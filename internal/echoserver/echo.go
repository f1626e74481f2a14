// Package echoserver is the test upstream. It responds with the request that it received. Parameters make it
// simulate failures: slow responses, error statuses, reset connections, streams, trailers and WebSockets.
//
// Each request carries its own parameters, in its query or in headers, so concurrent tests can share one upstream:
//
//	delay_ms=N           respond after N ms
//	status=N             respond with this status
//	fail=N               fail only the first N requests with this path and N, with 503 or the given failure
//	reset=1, reset=mid   reset the connection before the response, or in the middle of it
//	malformed=1          send something that is not HTTP
//	half_close=1         close only the sending direction of the connection, instead of responding
//	half_close=after     respond, and then close only the sending direction
//	size=N               respond with N bytes instead of JSON
//	sse=N, every_ms=M    send N server-sent events, M ms apart
//	close=1              close the connection after the response
//	trailers=1           send trailers
//
// The header for delay_ms is X-Echo-Delay-Ms, and so on. The query takes precedence over the headers.
//
// POST /_fail takes the same parameters, and applies them to every request until POST /_heal. GET /health always
// responds with 200. GET /ws opens a WebSocket that sends every message back. A gRPC call to any method also gets its
// messages back.
//
// The server has no access control, so it must not be reachable from the internet.
package echoserver

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	maxBody   = 1 << 20 // how many bytes of a request body are echoed
	maxCounts = 100_000 // how many different keys each map of counters may hold
)

// Answer describes the request that the server has received. It is the JSON body of the default response.
type Answer struct {
	Name         string              `json:"name"`
	Method       string              `json:"method"`
	Path         string              `json:"path"` // percent-decoded
	URI          string              `json:"uri"`  // the request target, exactly as it was sent
	Proto        string              `json:"proto"`
	Host         string              `json:"host"`
	Remote       string              `json:"remote"`
	Query        map[string][]string `json:"query"`
	Headers      map[string][]string `json:"headers"`
	Trailers     map[string][]string `json:"trailers,omitempty"`
	Body         string              `json:"body"`
	BodyEncoding string              `json:"body_encoding,omitempty"` // "base64" if the body is not UTF-8
	BodyBytes    int64               `json:"body_bytes"`              // size of the whole body; Body has the first MiB
}

// Server is one test upstream. It is safe for concurrent use.
type Server struct {
	name    string
	mux     *http.ServeMux
	failing atomic.Pointer[plan] // the plan from POST /_fail, or nil while the server is healthy

	mu       sync.Mutex     // guards the fields below
	total    int            // the number of requests
	paths    map[string]int // the number of requests, by path
	ids      map[string]int // the number of requests, by X-Request-Id
	failures map[string]int // how many requests have failed because of fail=N, by path and N
}

// New returns an upstream. Its JSON responses include name, so that tests can tell which upstream has responded.
func New(name string) *Server {
	s := &Server{
		name:     name,
		mux:      http.NewServeMux(),
		paths:    make(map[string]int),
		ids:      make(map[string]int),
		failures: make(map[string]int),
	}

	s.mux.HandleFunc("GET /health", s.health)
	s.mux.HandleFunc("POST /_fail", s.fail)
	s.mux.HandleFunc("POST /_heal", s.heal)

	return s
}

// Count returns the number of requests, including failed ones. Requests to /health, /_fail and /_heal do not
// count.
func (s *Server) Count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// CountPath returns the number of requests to one path. Only the first 100,000 different paths are counted.
func (s *Server) CountPath(path string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.paths[path]
}

// CountID returns the number of requests with this X-Request-Id. More than one means that the gateway has retried. Only
// the first 100,000 different IDs are counted.
func (s *Server) CountID(id string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ids[id]
}

// ServeHTTP responds to one request. Only the three control paths go through the ServeMux, which would redirect a path
// such as /a/../b to its clean form. So tests see exactly the path that the gateway has sent.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/health", "/_fail", "/_heal":
		s.mux.ServeHTTP(w, r)
		return
	}

	s.Record(r)

	p, err := parsePlan(r)
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}

	// After POST /_fail, its plan replaces the plan of the request.
	if forced := s.failing.Load(); forced != nil {
		p = *forced
	}

	if isGRPC(r) && !p.hasFailure() {
		echoMessages(w, r)
		return
	}
	s.respond(w, r, p)
}

// Record adds a request to the counters. ServeHTTP does that itself, so only call it for a request that another handler
// responds to.
func (s *Server) Record(r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.total++
	increment(s.paths, r.URL.Path)
	if id := r.Header.Get("X-Request-Id"); id != "" {
		increment(s.ids, id)
	}
}

// increment adds 1 to the counter for key. To bound memory, it ignores a new key if the map already has maxCounts keys.
func increment(counts map[string]int, key string) {
	if _, exists := counts[key]; exists || len(counts) < maxCounts {
		counts[key]++
	}
}

func (s *Server) health(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "status": "ok"})
}

// fail responds to POST /_fail. It makes all later requests fail as the parameters of this request say.
func (s *Server) fail(w http.ResponseWriter, r *http.Request) {
	p, err := parsePlan(r)
	if err == nil && !p.hasFailure() {
		err = errors.New("_fail: needs one of status, reset, delay_ms, malformed, half_close, got none")
	}
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}

	s.failing.Store(&p)
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "state": "failing"})
}

// heal responds to POST /_heal, which undoes POST /_fail.
func (s *Server) heal(w http.ResponseWriter, _ *http.Request) {
	s.failing.Store(nil)
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "state": "healthy"})
}

// respond carries out a plan. It first waits for the delay. If the plan then asks for several kinds of response,
// connection failures take precedence.
func (s *Server) respond(w http.ResponseWriter, r *http.Request, p plan) {
	if p.fail > 0 {
		p = s.applyFailCount(r, p)
	}

	if !wait(r, p.delay) {
		return
	}

	if p.close {
		w.Header().Set("Connection", "close")
	}
	if p.malformed || p.halfClose != "" {
		// Read the whole body first. Closing a socket that has unread data sends a TCP reset, which is a different
		// failure.
		_, _ = io.Copy(io.Discard, r.Body)
	}

	switch {
	case p.reset == resetBefore:
		sendRaw(w, "", reset)
	case p.reset == resetMid:
		const header = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 1024\r\n\r\n"
		sendRaw(w, header+"this response ends here", reset)
	case p.malformed:
		sendRaw(w, "\x16\x03\x01 this is not HTTP\r\n\r\n", net.Conn.Close)
	case p.halfClose == halfCloseBefore:
		sendRaw(w, "", halfClose)
	case p.halfClose == halfCloseAfter:
		// The body is the request ID, so that a test can check which request the response belongs to.
		id := r.Header.Get("X-Request-Id")
		sendRaw(w, fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(id), id), halfClose)
	case r.URL.Path == "/ws" && p.status == 0:
		serveWebSocket(w, r)
	case p.events > 0:
		s.stream(w, r, p)
	case p.hasSize:
		writeSize(w, p.responseStatus(), p.size)
	default:
		s.echo(w, r, p)
	}
}

// applyFailCount implements the parameter fail=N. For the first N requests, it returns a plan that fails, with 503
// unless p has another failure. For later requests, it returns p with its failures removed.
func (s *Server) applyFailCount(r *http.Request, p plan) plan {
	key := r.URL.Path + " " + strconv.Itoa(p.fail)

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.failures[key] >= p.fail {
		p.delay = 0
		p.status = 0
		p.reset = ""
		p.malformed = false
		p.halfClose = ""
		return p
	}

	increment(s.failures, key)
	if !p.hasFailure() {
		p.status = http.StatusServiceUnavailable
	}
	return p
}

// echo responds with an [Answer] that describes the request.
func (s *Server) echo(w http.ResponseWriter, r *http.Request, p plan) {
	body, encoding, size, err := readBody(r.Body)
	if err != nil {
		writeError(w, http.StatusBadRequest, fmt.Errorf("body: cannot be read after %d bytes", size))
		return
	}

	// Trailers are announced before the body, and get their values after it.
	if p.trailers {
		w.Header().Set("Trailer", "X-Echo-Name, X-Echo-Body-Bytes")
	}

	writeJSON(w, p.responseStatus(), Answer{
		Name:         s.name,
		Method:       r.Method,
		Path:         r.URL.Path,
		URI:          r.RequestURI,
		Proto:        r.Proto,
		Host:         r.Host,
		Remote:       r.RemoteAddr,
		Query:        r.URL.Query(),
		Headers:      r.Header,
		Trailers:     r.Trailer,
		Body:         body,
		BodyEncoding: encoding,
		BodyBytes:    size,
	})

	if p.trailers {
		w.Header().Set("X-Echo-Name", s.name)
		w.Header().Set("X-Echo-Body-Bytes", strconv.FormatInt(size, 10))
	}
}

// readBody reads a whole request body, and returns its first MiB and its total length n. If that first part is not
// valid UTF-8, it is returned in base64, and encoding is "base64".
func readBody(r io.Reader) (body, encoding string, n int64, err error) {
	head, err := io.ReadAll(io.LimitReader(r, maxBody))
	n = int64(len(head))
	if err != nil {
		return "", "", n, err
	}

	rest, err := io.Copy(io.Discard, r)
	n += rest

	if utf8.Valid(head) {
		return string(head), "", n, err
	}
	return base64.StdEncoding.EncodeToString(head), "base64", n, err
}

// wait sleeps for d. It returns false if the client disconnects in the meantime.
func wait(r *http.Request, d time.Duration) bool {
	if d == 0 {
		return true
	}
	return deadline.Sleep(r.Context(), d)
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client is gone
}

func writeError(w http.ResponseWriter, status int, err error) {
	writeJSON(w, status, map[string]string{"error": err.Error()})
}
