package main

import (
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/alicebob/miniredis/v2"
)

// A node that gives up on Redis during a flood leaves with most of its replies unread. "redis stop" waits for all
// relays, so one that never ends would freeze the console.
func TestRelayEndsIfTheClientLeavesDuringAPipeline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &redisServer{server: miniredis.NewMiniRedis()}
		defer r.server.Close()

		client, accepted := net.Pipe()
		r.running.Go(func() { r.relay(t.Context(), accepted) })

		pipeline := strings.Repeat("*1\r\n$4\r\nPING\r\n", 10_000) // 140 kB, more than the relay copies at once
		go func() { _, _ = io.WriteString(client, pipeline) }()
		synctest.Wait() // the replies wait for the client, and the remaining commands for the server
		_ = client.Close()

		r.running.Wait() // if this never returns, synctest reports a deadlock
	})
}
