package main

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
)

// backendDelay is how long a slow backend takes.
const backendDelay = 500 * time.Millisecond

// upstream is an echo server with one or more backends, each on a port of its own.
type upstream struct {
	name      string
	urls      []string // of the backends
	failing   bool
	isFlooded atomic.Bool // only floodWorkers requests run at once, and each takes floodWork
	isSlow    atomic.Bool // the second backend takes backendDelay
	servers   []*httpServer
	client    http.Client

	echo    http.Handler
	workers chan struct{}
}

func startUpstream(name string, addrs []string, errorLog io.Writer) (*upstream, error) {
	u := &upstream{
		name:    name,
		client:  http.Client{Timeout: 10 * time.Second},
		echo:    echoserver.New(name),
		workers: make(chan struct{}, floodWorkers),
	}

	for i, addr := range addrs {
		server, err := serve(addr, u.backend(i), errorLog)
		if err != nil {
			u.close()
			return nil, fmt.Errorf("cannot start upstream %s: %w", name, err)
		}
		u.servers = append(u.servers, server)
		u.urls = append(u.urls, "http://"+addr)
	}
	return u, nil
}

// backend returns the handler of the backend with an index.
func (u *upstream) backend(index int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if index == 1 && u.isSlow.Load() {
			time.Sleep(backendDelay)
		}
		if u.isFlooded.Load() {
			u.workers <- struct{}{}
			time.Sleep(floodWork)
			<-u.workers
		}
		if u.name == "public" {
			// Let the gateway serve a stale response while this upstream fails, as docs/start/tutorial.md shows.
			w.Header().Set("Cache-Control", "max-age=0, stale-if-error=3600")
		}
		u.echo.ServeHTTP(w, r)
	}
}

// fail makes the upstream respond to every request with 503 until heal is called.
func (u *upstream) fail() error { return u.postControl("/_fail?status=503", true) }

func (u *upstream) heal() error {
	u.isSlow.Store(false)
	return u.postControl("/_heal", false)
}

// postControl calls one of the echo server's control paths, and records whether the upstream is now failing.
func (u *upstream) postControl(path string, failing bool) error {
	resp, err := u.client.Post(u.urls[0]+path, "", nil)
	if err != nil {
		return fmt.Errorf("cannot reach upstream %s: %w", u.name, err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("cannot switch upstream %s: it responded with %s", u.name, resp.Status)
	}
	u.failing = failing
	return nil
}

func (u *upstream) close() {
	u.client.CloseIdleConnections()
	for _, server := range u.servers {
		server.close()
	}
}
