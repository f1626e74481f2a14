package transport

import (
	"net"
	"time"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testTimeout only limits tests that would block.
const testTimeout = testutil.Timeout

// optionsFor returns the options of a transport to a server without TLS. Its connections have no random jitter.
func optionsFor(addr net.Addr) Options {
	log := zerolog.Nop()
	o := SharedOptions(&log, nil, 64<<20)
	o.Addr = addr.String()
	o.Scheme = "http"
	o.MaxIdle = testTimeout
	o.Rand = func() float64 { return 0 }
	o.Dial = func(timeout time.Duration) (net.Conn, net.Conn, error) {
		c, err := net.DialTimeout("tcp", o.Addr, timeout)
		return c, c, err
	}
	return o
}

// get returns a GET request whose timeouts are testTimeout.
func get(path string) Request {
	req := Request{Request: new(fasthttp.Request), Deadline: time.Now().Add(testTimeout), IdleTimeout: testTimeout}
	req.SetRequestURI(path)
	req.Header.SetHost("upstream")
	return req
}
