//go:build linux

package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"

	"github.com/coder/websocket"
	"github.com/valyala/fasthttp"
)

const (
	authPath    = "/auth"
	eventStream = "text/event-stream"
)

// upstream is the service behind the proxies of one row. It is also their authorization service.
type upstream struct {
	addr     string
	requests atomic.Int64 // or WebSocket messages
	stop     func()
}

// startUpstream starts a server that sends the feature's response. It uses fasthttp, because it shares a core with the
// client, and the two must keep a proxy busy.
func (e *experiment) startUpstream(f feature) *upstream {
	if f.protocol == webSocket {
		return startWebSocketEcho()
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		e.tb.Fatal(err)
	}
	u := &upstream{addr: listener.Addr().String(), stop: func() { _ = listener.Close() }}

	response := []byte(f.response)
	server := &fasthttp.Server{
		Name:   "upstream",
		Logger: silentLogger{},
		Handler: func(ctx *fasthttp.RequestCtx) {
			u.requests.Add(1)
			ctx.SetContentType(f.contentType)
			switch {
			case string(ctx.Path()) == authPath:
			case string(ctx.PostBody()) != f.upload:
				ctx.Error("the upstream got another body than the client sent", http.StatusBadRequest)
			case f.contentType == eventStream:
				ctx.SetBodyStream(strings.NewReader(f.response), -1) // chunked
			default:
				ctx.Response.SetBodyRaw(response)
			}
		},
	}

	// If the server fails, so do the requests.
	go func() {
		if f.tlsUpstream {
			_ = server.ServeTLS(listener, e.cert.File, e.cert.KeyFile)
		} else {
			_ = server.Serve(listener)
		}
	}()
	return u
}

// silentLogger hides the errors of connections whose proxy has been killed.
type silentLogger struct{}

func (silentLogger) Printf(string, ...any) {}

func startWebSocketEcho() *upstream {
	u := &upstream{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, err := websocket.Accept(w, r, nil)
		if err != nil {
			return
		}
		defer conn.CloseNow() //nolint:errcheck // the proxy has closed it already
		conn.SetReadLimit(mib)

		for err == nil {
			var message []byte
			if _, message, err = conn.Read(r.Context()); err == nil {
				u.requests.Add(1)
				err = conn.Write(r.Context(), websocket.MessageBinary, message)
			}
		}
	}))
	u.addr = server.Listener.Addr().String()
	u.stop = server.Close
	return u
}
