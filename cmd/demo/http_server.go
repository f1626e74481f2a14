package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
)

const (
	headerTimeout = 5 * time.Second
	closeTimeout  = time.Second // how long close waits for requests in progress
)

// httpServer is a running HTTP server.
type httpServer struct {
	server  *http.Server
	serving sync.WaitGroup
}

// serve starts an HTTP server in the background. Errors on individual connections are written to errorLog.
func serve(addr string, handler http.Handler, errorLog io.Writer) (*httpServer, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", addr, err)
	}

	h := &httpServer{server: &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: headerTimeout,
		ErrorLog:          log.New(errorLog, "", log.LstdFlags),
		Protocols:         echoserver.Protocols(),
	}}
	h.serving.Go(func() { _ = h.server.Serve(ln) }) // returns when the server is closed
	return h, nil
}

// close waits up to a second for requests in progress and then aborts them.
func (h *httpServer) close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()

	if err := h.server.Shutdown(ctx); err != nil {
		_ = h.server.Close() // there is nothing more to do
	}
	h.serving.Wait()
}
