package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

// nodeHeader is the response header that tells which node has served a request. The load balancer adds it, because the
// nodes do not know their numbers.
const nodeHeader = "X-Demo-Node"

// loadBalancer distributes requests by round robin. If a node does not respond, it tries the next one, if that is safe.
type loadBalancer struct {
	nodes     []string      // host:port
	requests  atomic.Uint64 // counts the requests, to choose the next node
	transport *http.Transport
}

func newLoadBalancer(nodes []string) *loadBalancer {
	return &loadBalancer{
		nodes: nodes,
		transport: &http.Transport{
			MaxIdleConnsPerHost: 64,
			IdleConnTimeout:     30 * time.Second,
			DisableCompression:  true, // do not add Accept-Encoding, and do not decompress responses
		},
	}
}

// handler forwards requests unchanged, except that it replaces the client's X-Forwarded headers with its own.
func (l *loadBalancer) handler(errorLog io.Writer) http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "http"
			r.Out.URL.RawQuery = r.In.URL.RawQuery
			r.Out.Host = r.In.Host
			r.SetXForwarded()
		},
		Transport:     l,
		FlushInterval: -1,
		ErrorLog:      log.New(errorLog, "", log.LstdFlags),
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			fmt.Fprintln(errorLog, "load balancer:", err)
			http.Error(w, "no node responds", http.StatusBadGateway)
		},
	}
}

// RoundTrip sends the request to the next node, and to the following ones as long as a retry is safe.
func (l *loadBalancer) RoundTrip(r *http.Request) (*http.Response, error) {
	first := l.requests.Add(1) - 1

	var errs []error
	for i := range uint64(len(l.nodes)) {
		index := int((first + i) % uint64(len(l.nodes)))
		resp, err := l.send(r, l.nodes[index])
		if err == nil {
			resp.Header.Set(nodeHeader, strconv.Itoa(index+1))
			return resp, nil
		}

		errs = append(errs, err)
		if r.Context().Err() != nil || !canRetry(r, err) {
			break
		}
	}
	return nil, errors.Join(errs...)
}

// send sends the request to one node. The transport closes the request body even after an error, so send wraps it in a
// NopCloser to keep it open for a retry. The reverse proxy closes it later.
func (l *loadBalancer) send(r *http.Request, node string) (*http.Response, error) {
	out := r.Clone(r.Context())
	out.URL.Host = node
	if r.Body != nil && r.Body != http.NoBody {
		out.Body = io.NopCloser(r.Body)
	}
	return l.transport.RoundTrip(out)
}

// canRetry reports whether a failed request may be sent to another node: either it was never sent, or it is idempotent
// and has no body.
func canRetry(r *http.Request, err error) bool {
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" {
		return true // nothing was sent
	}

	idempotent := []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPut, http.MethodDelete}
	return slices.Contains(idempotent, r.Method) && (r.Body == nil || r.Body == http.NoBody)
}
