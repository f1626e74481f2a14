package server

import (
	"crypto/tls"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A server starts with timeouts of an hour. Once one of them is short, it must disconnect a client that stalls.
func TestChangedTimeoutsApply(t *testing.T) {
	t.Parallel()
	const (
		wholeRequest = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
		pingHeader   = "\x00\x00\x08\x06\x00\x00\x00\x00\x00" // announces 8 bytes
	)
	shortRead := Timeouts{Read: 100 * time.Millisecond, Write: time.Hour, Idle: time.Hour}
	shortIdle := Timeouts{Read: time.Hour, Write: time.Hour, Idle: 100 * time.Millisecond}
	tests := []struct {
		name        string
		changed     Timeouts
		stallsAfter string
	}{
		{"no byte", shortRead, ""},
		{"first request", shortRead, "GET /"},
		{"second request", shortRead, wholeRequest + "GET /"},
		{"HTTP2 frame", shortRead, http2Opening + pingHeader},
		{"idle", shortIdle, wholeRequest},
		{"idle HTTP2", shortIdle, http2Opening},
	}

	certificate := testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, t.TempDir(), "a")))
	transports := map[string]*tls.Config{"plain": nil, "TLS": {Certificates: []tls.Certificate{certificate}}}
	for _, test := range tests {
		for transport, serverTLS := range transports {
			t.Run(test.name+", "+transport, func(t *testing.T) {
				t.Parallel()
				var current atomic.Pointer[Timeouts]
				current.Store(&Timeouts{Read: time.Hour, Write: time.Hour, Idle: time.Hour})
				server := startServer(t, func(o *Options) {
					o.TLS = serverTLS
					o.Timeouts = func() Timeouts { return *current.Load() }
				})

				current.Store(&test.changed)
				conn := dial(t, server.Addr())
				if serverTLS != nil && test.stallsAfter != "" { // "no byte" means no handshake either
					conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
				}
				_, _ = io.WriteString(conn, test.stallsAfter) // on a busy machine, the timeout can expire first

				if _, err := io.ReadAll(conn); os.IsTimeout(err) {
					t.Errorf("the connection is still open after %s", testutil.Timeout)
				}
				_ = conn.Close() // ends the server's lingering close
			})
		}
	}
}
