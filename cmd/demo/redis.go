package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/alicebob/miniredis/v2"
)

// redisDelay is how long a slow Redis takes. It is within the demo's redis.timeout_ms, so the nodes keep using it.
const redisDelay = 20 * time.Millisecond

// redisServer is the Redis that the nodes share. It keeps its data while stopped.
type redisServer struct {
	addr   string
	server *miniredis.Miniredis
	isSlow atomic.Bool
	up     bool

	cancel  context.CancelFunc // closes the port and the connections
	running sync.WaitGroup
}

// startRedis starts an empty in-process Redis. Its keys expire in real time, which rate limits need, and which
// miniredis does not do by default.
func startRedis(addr string) (*redisServer, error) {
	s := &redisServer{addr: addr, server: miniredis.NewMiniRedis()}
	s.server.ClockTTL(true)
	return s, s.start()
}

// start opens the port. It is not miniredis that listens, because that could not delay requests as a network does.
func (r *redisServer) start() error {
	if r.up {
		return errors.New("redis is already running")
	}
	listener, err := net.Listen("tcp", r.addr)
	if err != nil {
		return fmt.Errorf("cannot start redis on %s: %w", r.addr, err)
	}

	var ctx context.Context
	ctx, r.cancel = context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() { _ = listener.Close() })

	r.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return // the listener is closed
			}
			r.running.Go(func() { r.relay(ctx, client) })
		}
	})
	r.up = true
	return nil
}

// relay connects a client to the server, until the client disconnects or ctx is canceled.
func (r *redisServer) relay(ctx context.Context, client net.Conn) {
	defer client.Close()
	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()

	server, err := r.server.Dial()
	if err != nil {
		return // the node sees a closed connection
	}
	defer server.Close()

	r.running.Go(func() {
		// If the client leaves during a pipeline, the server waits until somebody reads its replies, and the copy below
		// waits for the server. Closing the connection ends both.
		defer server.Close()
		_, _ = io.Copy(client, server)
	})
	_, _ = io.Copy(server, delayedReader{client, &r.isSlow})
}

// delayedReader delays what it has read by redisDelay while isSlow is set.
type delayedReader struct {
	source io.Reader
	isSlow *atomic.Bool
}

func (d delayedReader) Read(p []byte) (int, error) {
	n, err := d.source.Read(p)
	if d.isSlow.Load() {
		time.Sleep(redisDelay)
	}
	return n, err
}

// stop closes all connections and the port.
func (r *redisServer) stop() error {
	if !r.up {
		return errors.New("redis is already stopped")
	}

	r.cancel()
	r.running.Wait()
	if running := r.server.Server(); running != nil {
		running.Close() // waits for the last commands, which would crash once the next line has reset the server
	}
	r.server.Close()
	r.up = false
	return nil
}
