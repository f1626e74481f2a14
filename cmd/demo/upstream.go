package main

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
)

// upstream is an echo server.
type upstream struct {
	name    string
	url     string
	failing bool
	isSlow  atomic.Bool // set during a flood: only floodWorkers requests run at once, and each takes floodWork
	server  *httpServer
	client  http.Client
}

func startUpstream(name, addr string, errorLog io.Writer) (*upstream, error) {
	echo := echoserver.New(name)
	u := &upstream{name: name, url: "http://" + addr, client: http.Client{Timeout: 10 * time.Second}}

	workers := make(chan struct{}, floodWorkers)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if u.isSlow.Load() {
			workers <- struct{}{}
			time.Sleep(floodWork)
			<-workers
		}
		if name == "public" {
			// Let the gateway serve a stale response while this upstream fails, as docs/start/tutorial.md shows.
			w.Header().Set("Cache-Control", "max-age=0, stale-if-error=3600")
		}
		echo.ServeHTTP(w, r)
	})

	server, err := serve(addr, handler, errorLog)
	if err != nil {
		return nil, fmt.Errorf("cannot start upstream %s: %w", name, err)
	}
	u.server = server
	return u, nil
}

// fail makes the upstream respond to every request with 503 until heal is called.
func (u *upstream) fail() error { return u.postControl("/_fail?status=503", true) }

func (u *upstream) heal() error { return u.postControl("/_heal", false) }

// postControl calls one of the echo server's control paths, and records whether the upstream is now failing.
func (u *upstream) postControl(path string, failing bool) error {
	resp, err := u.client.Post(u.url+path, "", nil)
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
	u.server.close()
}
