package probe

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	gatewayResponse = "HTTP/1.1 204 No Content\r\nX-Request-Id: load-balancer-probe\r\n\r\n"
	refused         = "nginx:8080: connect: connection refused"
)

// respondWith returns a load balancer that reads a request, sends the text and closes the connection.
func respondWith(text string) dns.DialFunc {
	return func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = http.ReadRequest(bufio.NewReader(server))
			_, _ = io.WriteString(server, text)
		}()
		return client, nil
	}
}

// failWith returns a load balancer to which connecting fails as it does in package net.
func failWith(errno syscall.Errno) dns.DialFunc {
	return func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Addr: &net.TCPAddr{}, Err: os.NewSyscallError("connect", errno)}
	}
}

// hang is a load balancer that accepts a connection and never reads from it.
func hang(context.Context, string, string) (net.Conn, error) {
	client, _ := net.Pipe()
	return client, nil
}

// fixture is a running monitor of the load balancer nginx:8080.
type fixture struct {
	*Monitor

	t            *testing.T
	dial         atomic.Value // a dns.DialFunc, which plays the load balancer
	isShortOfCPU atomic.Bool
	registry     *prometheus.Registry
	log          testutil.Buffer
	stop         func()
}

// startMonitor returns when the first probe has ended or hangs. The next ones follow at 3 s, 6 s and so on.
func startMonitor(t *testing.T, dial dns.DialFunc) *fixture {
	f := &fixture{t: t, registry: prometheus.NewRegistry()}
	f.dial.Store(dial)
	f.Monitor = NewMonitor(Options{
		Target: Target{
			Addr: "nginx:8080",
			Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				return f.dial.Load().(dns.DialFunc)(ctx, network, addr)
			},
		},
		CPUShortage: func() time.Duration {
			if f.isShortOfCPU.Load() {
				return time.Second
			}
			return 0
		},
		Log:        zerolog.New(&f.log),
		Registerer: f.registry,
	})

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(f.stop)

	synctest.Wait()
	return f
}

// noSeries is the value of a gauge that is not exported.
const noSeries = -1

func (f *fixture) expect(when string, wantGauge float64, wantFailure string) {
	f.t.Helper()
	gauge := float64(noSeries)
	for _, family := range testutil.Must(f.registry.Gather()) {
		gauge = family.GetMetric()[0].GetGauge().GetValue()
	}

	if got := f.Failure(); got != wantFailure || gauge != wantGauge {
		f.t.Errorf("%s: got the gauge %g and the failure %q, want %g and %q", when, gauge, got, wantGauge, wantFailure)
	}
}

func TestThreeFailuresInARowAreAnOutageUntilTheNextSuccess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startMonitor(t, respondWith(gatewayResponse))
		f.expect("at the start", 1, "")

		f.dial.Store(failWith(syscall.ECONNREFUSED))
		synctest.Sleep(2 * interval)
		f.dial.Store(respondWith(gatewayResponse))
		synctest.Sleep(interval)
		f.dial.Store(failWith(syscall.ECONNREFUSED))
		synctest.Sleep(2 * interval)
		f.expect("after two failures, a success and two failures", 1, "")

		synctest.Sleep(interval)
		f.expect("after the third failure in a row", 0, refused)

		synctest.Sleep(10 * interval)
		f.dial.Store(respondWith(gatewayResponse))
		synctest.Sleep(interval)
		f.expect("after a success", 1, "")

		synctest.Sleep(10 * interval)
		want := `{"level":"info","address":"nginx:8080","message":"load balancer is up"}
{"level":"error","address":"nginx:8080","error":"connect: connection refused","message":"load balancer is down"}
{"level":"info","address":"nginx:8080","message":"load balancer is up"}
`
		if got := f.log.String(); got != want {
			t.Errorf("got the log\n%s\nwant\n%s", got, want)
		}
	})
}

// Docker Compose starts nginx after the nodes.
func TestLoadBalancerHasAMinuteToStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startMonitor(t, failWith(syscall.ECONNREFUSED))

		synctest.Sleep(65 * time.Second)
		f.expect("after 65 s", noSeries, "")

		synctest.Sleep(time.Second)
		f.expect("after the failures at 60, 63 and 66 s", 0, refused)
	})
}

func TestWhatCountsAsAFailure(t *testing.T) {
	t.Parallel()
	const notAGateway = ", which is not a gateway's answer to the probe"

	for _, test := range []struct {
		name         string
		dial         dns.DialFunc
		isShortOfCPU bool

		wantGauge   float64
		wantFailure string
	}{
		{
			name:        "the load balancer finds no node",
			dial:        respondWith(""),
			wantFailure: "nginx:8080: the connection was closed without a response",
		},
		{
			name:        "another server responds with 204",
			dial:        respondWith("HTTP/1.1 204 No Content\r\n\r\n"),
			wantFailure: "nginx:8080: got a response with status 204" + notAGateway,
		},
		{
			name:        "a proxy responds with an error and the request ID",
			dial:        respondWith("HTTP/1.1 502 Bad Gateway\r\nX-Request-Id: load-balancer-probe\r\n\r\n"),
			wantFailure: "nginx:8080: got a response with status 502" + notAGateway,
		},
		{
			name:        "the load balancer hangs",
			dial:        hang,
			wantFailure: "nginx:8080: no response within 5s",
		},
		{
			name:         "a timeout does not count while the node is short of CPU",
			dial:         hang,
			isShortOfCPU: true,
			wantGauge:    1,
		},
		{
			name:         "nor does a load balancer that finds no node",
			dial:         respondWith(""),
			isShortOfCPU: true,
			wantGauge:    1,
		},
		{
			name:         "nor does a reset",
			dial:         failWith(syscall.ECONNRESET),
			isShortOfCPU: true,
			wantGauge:    1,
		},
		{
			name:         "a refused connection counts even then",
			dial:         failWith(syscall.ECONNREFUSED),
			isShortOfCPU: true,
			wantFailure:  refused,
		},
		{
			name:      "the node's lack of file descriptors does not count",
			dial:      failWith(syscall.EMFILE),
			wantGauge: 1,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startMonitor(t, respondWith(gatewayResponse))

				f.isShortOfCPU.Store(test.isShortOfCPU)
				f.dial.Store(test.dial)
				synctest.Sleep(interval + failureThreshold*timeout)

				f.expect("after three probes", test.wantGauge, test.wantFailure)
			})
		})
	}
}

// A node can drain for minutes. Its last result would keep the alert from firing, or the status from recovering.
func TestStoppedMonitorReportsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startMonitor(t, failWith(syscall.ECONNREFUSED))
		synctest.Sleep(2 * startPeriod)
		f.expect("during the outage", 0, refused)

		f.stop()

		f.expect("after the stop", noSeries, "")
	})
}

func TestProbeThatTheShutdownInterruptsIsNoFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startMonitor(t, respondWith(gatewayResponse))
		f.dial.Store(hang)
		synctest.Sleep(interval + 2*timeout) // the third probe has just begun

		before := time.Now()
		f.stop()

		if took := time.Since(before); took > 0 || f.log.Line("load balancer is down") != "" {
			t.Errorf("the stop took %s, with the log\n%s\nwant no wait and no failure", took, f.log.String())
		}
	})
}

func TestMonitorWithoutAnAddressDoesNothing(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()

	NewMonitor(Options{Registerer: registry}).Run(t.Context()) // would panic if it dialed

	if got := testutil.Must(registry.Gather()); len(got) > 0 {
		t.Errorf("got the metrics %v, want none", got)
	}
}
