package harness

import (
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Upstream is an echo service. Package echoserver describes how to make it fail. It can also be stopped
// and started again on its address.
type Upstream struct {
	*echoserver.Server // counts the requests

	Addr string // host:port
	URL  string

	tb       testing.TB
	override atomic.Pointer[http.HandlerFunc]
	web      *http.Server
	serving  sync.WaitGroup
}

// StartUpstream runs an upstream until the test ends. By default, it responds with 200 and the request that it
// received, as JSON. The query can change that, as in ?status=503, ?delay_ms=50, ?reset=1, or ?fail=2 for a 503 to the
// first two requests. It speaks HTTP/1.1 and h2c.
func StartUpstream(tb testing.TB) *Upstream {
	tb.Helper()
	u := &Upstream{
		Server: echoserver.New("upstream"),
		Addr:   testutil.Loopback(testutil.Ports(tb, 1)[0]),
		tb:     tb,
	}
	u.URL = "http://" + u.Addr
	u.Start()
	tb.Cleanup(u.Stop)
	return u
}

// Start accepts connections again after Stop.
func (u *Upstream) Start() {
	u.tb.Helper()
	listener, err := net.Listen("tcp", u.Addr)
	if err != nil {
		u.tb.Fatalf("cannot start an upstream: %v", err)
	}

	u.web = &http.Server{Handler: u, ReadHeaderTimeout: time.Minute, Protocols: echoserver.Protocols()}
	web := u.web
	u.serving.Go(func() { _ = web.Serve(listener) }) // always returns an error
}

// Stop closes the port and all connections.
func (u *Upstream) Stop() {
	_ = u.web.Close()
	u.serving.Wait()
	testutil.WaitUntilClosed(u.tb, u.Addr)
}

// Handle lets another handler respond instead of the echo service; nil ends that. The requests are
// still counted.
func (u *Upstream) Handle(handler http.HandlerFunc) {
	if handler == nil {
		u.override.Store(nil)
		return
	}
	u.override.Store(&handler)
}

// ServeHTTP implements [http.Handler].
func (u *Upstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if handler := u.override.Load(); handler != nil {
		u.Record(r)
		(*handler)(w, r)
		return
	}
	u.Server.ServeHTTP(w, r)
}

// Fail makes every request fail until Heal, for example with "status=503" or "reset=1".
func (u *Upstream) Fail(how string) {
	u.tb.Helper()
	if resp := Request(u.tb, http.MethodPost, u.URL+"/_fail?"+how, ""); resp.Status != http.StatusOK {
		u.tb.Fatalf("the upstream cannot fail with %s: %s", how, resp.Body)
	}
}

// Heal ends Fail.
func (u *Upstream) Heal() {
	u.tb.Helper()
	Request(u.tb, http.MethodPost, u.URL+"/_heal", "")
}
