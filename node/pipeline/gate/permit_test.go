package gate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

func TestEventStreamKeepsItsPermitOnlyWhileTheUpstreamWorks(t *testing.T) {
	const ms = time.Millisecond
	// Each event takes some time to read from the upstream, and some to write to the client.
	f := func(name string, read, write time.Duration, wantEvents int) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				u := &upstream{Controller: overload.NewController("node", "api")}
				u.meanDuration.Store(int64(40 * ms))
				p, ex := &Permit{route: &Route{set: &Set{started: time.Now()}, upstream: u}, state: streaming}, &proxy.Exchange{}
				p.request.Timeout = 10 * time.Second
				u.Gate.Pass(0, &p.request)
				p.watchStream(ex)
				defer p.Release()
				events := 0
				for ; u.Gate.Status().Running == 1; events++ {
					ex.BeforeRead()
					time.Sleep(read)
					ex.OnBody(nil)
					time.Sleep(write)
				}
				if events != wantEvents {
					t.Errorf("the permit was released during event %d, want %d", events, wantEvents)
				}
			})
		})
	}
	f("work beyond timeout_ms", 900*ms, 0, 13)
	f("a subscription", 1100*ms, 0, 1)
	f("a slow reader", 0, 50*ms, 1)
	f("a reader with many short pauses", 0, 15*ms, 3)
}
