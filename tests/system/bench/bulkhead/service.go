//go:build linux

package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// clientAddresses is so many that no client reaches a limit of its own.
const clientAddresses = 40

// service has two backends that accept requests and never respond, as when their database is locked.
type service struct {
	name     string // also the path of its route
	backends [2]*httptest.Server

	hanging atomic.Int64  // requests that the backends have now
	arrived chan struct{} // receives a value for each request that reaches a backend
}

func startService(name string) *service {
	s := &service{name: name, arrived: make(chan struct{}, 1)}
	for i := range s.backends {
		s.backends[i] = httptest.NewServer(s)
	}
	return s
}

// stop waits for the hanging requests, so the proxy must have ended.
func (s *service) stop() {
	for _, backend := range s.backends {
		backend.Close()
	}
}

func (s *service) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	s.hanging.Add(1)
	defer s.hanging.Add(-1)

	select {
	case s.arrived <- struct{}{}:
	case <-r.Context().Done():
	}
	<-r.Context().Done()
}

// fill sends requests to the service until the proxy refuses one, and returns the status of that response. The clients
// of the other requests wait until the proxy ends.
func (s *service) fill(tb testing.TB, proxyAddr string) (status int) {
	type reply struct {
		status int
		err    error
	}
	for i := 0; ; i++ {
		replied := make(chan reply, 1)
		go func() {
			resp, err := newClient(i).Send(tb.Context(), http.MethodGet, "http://"+proxyAddr+"/"+s.name, "")
			replied <- reply{resp.Status, err}
		}()

		select {
		case <-s.arrived:
		case r := <-replied:
			if r.err != nil {
				tb.Fatalf("request %d to %s has failed: %v", i, s.name, r.err)
			}
			return r.status
		case <-time.After(testutil.Timeout):
			tb.Fatalf("request %d to %s was neither forwarded nor refused within %v", i, s.name, testutil.Timeout)
		}
	}
}

// newClient returns the client of request i. The clients take turns with their addresses, from 127.0.1.1 on.
func newClient(i int) *harness.Client {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+i%clientAddresses))}}
	return &harness.Client{Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}}
}
