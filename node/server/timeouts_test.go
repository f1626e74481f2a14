package server

import (
	"crypto/tls"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A server starts with timeouts of an hour. Once one of them is short, it must disconnect a client that stalls.
func TestChangedTimeoutsApply(t *testing.T) {
	t.Parallel()
	const (
		short         = 100 * time.Millisecond
		wholeRequest  = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
		http2Settings = h2.Preface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		pingHeader    = "\x00\x00\x08\x06\x00\x00\x00\x00\x00" // announces 8 bytes
	)
	certificate := testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, t.TempDir(), "a")))
	transports := map[string]*tls.Config{"plain": nil, "TLS": {Certificates: []tls.Certificate{certificate}}}

	f := func(name string, changed Timeouts, sent string) {
		t.Helper()
		for transport, config := range transports {
			t.Run(name+", "+transport, func(t *testing.T) {
				t.Parallel()
				var current atomic.Pointer[Timeouts]
				current.Store(&Timeouts{Read: time.Hour, Write: time.Hour, Idle: time.Hour})
				s := startServer(t, func(o *Options) {
					o.TLS = config
					o.Timeouts = func() Timeouts { return *current.Load() }
				})
				current.Store(&changed)

				conn := dial(t, s.Addr())
				if config != nil && sent != "" {
					conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
				}
				_, _ = io.WriteString(conn, sent) // on a busy machine, the timeout can expire first
				if _, err := io.ReadAll(conn); os.IsTimeout(err) {
					t.Error("the connection is still open")
				}
				_ = conn.Close() // ends the server's lingering close
			})
		}
	}

	shortRead := Timeouts{Read: short, Write: time.Hour, Idle: time.Hour}
	f("no byte", shortRead, "")
	f("first request", shortRead, "GET /")
	f("second request", shortRead, wholeRequest+"GET /")
	f("HTTP2 frame", shortRead, http2Settings+pingHeader)

	shortIdle := Timeouts{Read: time.Hour, Write: time.Hour, Idle: short}
	f("idle", shortIdle, wholeRequest)
	f("idle HTTP2", shortIdle, http2Settings)
}
