// Package echoserver is the test upstream. It responds with the request that it received. Parameters make it
// simulate failures: slow responses, error statuses, reset connections, streams, trailers and WebSockets.
//
// A request has the parameters in its query or in headers, so tests can share one upstream:
//
//	delay_ms=N           respond after N ms
//	status=N             respond with this status
//	fail=N               only the first N requests with this N to this path fail, with 503 unless another failure is given
//	reset=1, reset=mid   reset the connection before the response, or in the middle of it
//	malformed=1          send something that is not HTTP
//	half_close=1, half_close=after   close only the sending direction of the connection, instead of or after a response
//	size=N               N bytes instead of JSON
//	sse=N, every_ms=M    N server-sent events, M ms apart
//	close=1              close the connection after the response
//	trailers=1           send trailers
//
// The header for delay_ms is X-Echo-Delay-Ms, and so on. The query has precedence. After POST /_fail with the
// same parameters, every request fails that way until POST /_heal. GET /health always responds with 200. GET /ws
// opens a WebSocket that sends every message back. So does every method of gRPC.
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
	maxBody   = 1 << 20 // bytes of a request's body that are echoed
	maxCounts = 100_000 // paths, and request IDs, that are counted
)

// Answer is the JSON response to a request without parameters.
type Answer struct {
	Name         string              `json:"name"`
	Method       string              `json:"method"`
	Path         string              `json:"path"` // decoded
	URI          string              `json:"uri"`  // as sent
	Proto        string              `json:"proto"`
	Host         string              `json:"host"`
	Remote       string              `json:"remote"`
	Query        map[string][]string `json:"query"`
	Headers      map[string][]string `json:"headers"`
	Trailers     map[string][]string `json:"trailers,omitempty"`
	Body         string              `json:"body"`
	BodyEncoding string              `json:"body_encoding,omitempty"` // "base64" if the body is not UTF-8
	BodyBytes    int64               `json:"body_bytes"`              // received; Body holds the first MiB
}

// Server is one test upstream. It is safe for concurrent use.
type Server struct {
	name    string
	mux     *http.ServeMux
	failing atomic.Pointer[plan] // nil: healthy

	mu    sync.Mutex // guards the fields below
	total int
	paths map[string]int
	ids   map[string]int
	fails map[string]int // simulated failures, by path and N
}

// New returns an upstream with a name, which its responses contain.
func New(name string) *Server {
	s := &Server{
		name:  name,
		mux:   http.NewServeMux(),
		paths: make(map[string]int),
		ids:   make(map[string]int),
		fails: make(map[string]int),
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

// CountPath returns the number of requests to one path. The first 100,000 paths are counted.
func (s *Server) CountPath(path string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.paths[path]
}

// CountID returns the number of requests with this X-Request-Id. More than one means that the gateway has
// retried. The first 100,000 IDs are counted.
func (s *Server) CountID(id string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ids[id]
}

// ServeHTTP responds to one request. It does not clean paths, so that tests see the path that the gateway
// sends.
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
	if broken := s.failing.Load(); broken != nil {
		p = *broken
	}
	if isGRPC(r) && !p.fails() {
		echoMessages(w, r)
		return
	}
	s.play(w, r, p)
}

// Record counts a request that another handler responds to.
func (s *Server) Record(r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total++
	bump(s.paths, r.URL.Path)
	if id := r.Header.Get("X-Request-Id"); id != "" {
		bump(s.ids, id)
	}
}

func bump(counts map[string]int, key string) {
	if _, known := counts[key]; known || len(counts) < maxCounts {
		counts[key]++
	}
}

func (s *Server) health(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "status": "ok"})
}

func (s *Server) fail(w http.ResponseWriter, r *http.Request) {
	p, err := parsePlan(r)
	if err == nil && !p.fails() {
		err = errors.New("_fail: needs one of status, reset, delay_ms, malformed, half_close, got none")
	}
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}
	s.failing.Store(&p)
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "state": "failing"})
}

func (s *Server) heal(w http.ResponseWriter, _ *http.Request) {
	s.failing.Store(nil)
	writeJSON(w, http.StatusOK, map[string]string{"name": s.name, "state": "healthy"})
}

// play responds as planned. The delay comes first, then failures of the connection, then other responses.
func (s *Server) play(w http.ResponseWriter, r *http.Request, p plan) {
	if p.fail > 0 {
		p = s.countdown(r, p)
	}
	if !wait(r, p.delay) {
		return
	}
	if p.close {
		w.Header().Set("Connection", "close")
	}
	if p.malformed || p.halfClose != "" {
		_, _ = io.Copy(io.Discard, r.Body) // closing with unread input would reset the connection
	}
	switch {
	case p.reset == resetBefore:
		sendRaw(w, "", reset)
	case p.reset == resetMid:
		sendRaw(w, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 1024\r\n\r\nthis response ends here", reset)
	case p.malformed:
		sendRaw(w, "\x16\x03\x01 this is not HTTP\r\n\r\n", net.Conn.Close)
	case p.halfClose == halfCloseBefore:
		sendRaw(w, "", halfClose)
	case p.halfClose == halfCloseAfter:
		id := r.Header.Get("X-Request-Id")
		sendRaw(w, fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(id), id), halfClose)
	case r.URL.Path == "/ws" && p.status == 0:
		serveWebSocket(w, r)
	case p.sse > 0:
		s.stream(w, r, p)
	case p.sized:
		writeSize(w, p.responseStatus(), p.size)
	default:
		s.echo(w, r, p)
	}
}

// countdown returns the plan with its failures for the first N requests, and without them for later ones.
func (s *Server) countdown(r *http.Request, p plan) plan {
	key := r.URL.Path + " " + strconv.Itoa(p.fail)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fails[key] >= p.fail {
		p.delay, p.status, p.reset, p.malformed, p.halfClose = 0, 0, "", false, ""
		return p
	}
	bump(s.fails, key)
	if !p.fails() {
		p.status = http.StatusServiceUnavailable
	}
	return p
}

func (s *Server) echo(w http.ResponseWriter, r *http.Request, p plan) {
	body, encoding, n, err := readBody(r.Body)
	if err != nil {
		writeError(w, http.StatusBadRequest, fmt.Errorf("body: cannot be read after %d bytes", n))
		return
	}
	if p.trailers {
		w.Header().Set("Trailer", "X-Echo-Name, X-Echo-Body-Bytes")
	}
	writeJSON(w, p.responseStatus(), Answer{
		Name: s.name, Method: r.Method, Path: r.URL.Path, URI: r.RequestURI, Proto: r.Proto,
		Host: r.Host, Remote: r.RemoteAddr, Query: r.URL.Query(),
		Headers: r.Header, Trailers: r.Trailer, Body: body, BodyEncoding: encoding, BodyBytes: n,
	})
	if p.trailers {
		w.Header().Set("X-Echo-Name", s.name)
		w.Header().Set("X-Echo-Body-Bytes", strconv.FormatInt(n, 10))
	}
}

// readBody returns the first MiB, as text or in base64, and the length of the whole body.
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

// wait returns false if the client has disconnected.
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
