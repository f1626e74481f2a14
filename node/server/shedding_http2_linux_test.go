package server

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// countingConn counts the bytes that a client has written.
type countingConn struct {
	net.Conn

	written int
}

func (c *countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.written += n
	return n, err
}

// unreadBytes returns how much input the kernel holds for a socket.
func unreadBytes(socket *net.TCPConn) (n int) {
	control(socket, func(fd int) { n = testutil.Must(unix.IoctlGetInt(fd, unix.SIOCINQ)) })
	return n
}

// writeRequest sends the request number n of a connection, for the path /n. Each frame has a write of its own, and so a
// TLS record of its own.
func writeRequest(framer *http2.Framer, n, headerSize, bodySize int) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{
		{":method", "POST"},
		{":scheme", "https"},
		{":authority", "a"},
		{":path", "/" + strconv.Itoa(n)},
		{"x-padding", strings.Repeat("X", headerSize)},
	} {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1], Sensitive: true})
	}

	// If a write fails, the server does not get the request, which fails the test.
	id := uint32(2*n - 1)
	_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true})
	_ = framer.WriteData(id, true, make([]byte, bodySize))
}

// awaitFrame returns the next frame of this type.
func awaitFrame(framer *http2.Framer, kind http2.FrameType) http2.Frame {
	for {
		if frame := testutil.Must(framer.ReadFrame()); frame.Header().Type == kind {
			return frame
		}
	}
}

func TestLateReadBringsOneHTTP2Request(t *testing.T) {
	t.Parallel()
	const requests = 20
	tests := []struct {
		name         string
		delay        time.Duration
		resets       uint32 // the client has reset this many of its last requests
		abandoned    int    // so many other clients have just left
		othersGiveUp bool

		wantServed int64
	}{
		{name: "a short wait", delay: targetDelay, othersGiveUp: true, wantServed: requests},
		{name: "patient clients are served however late", delay: time.Minute, wantServed: requests},
		{name: "a late read while others give up", delay: maxDelay, othersGiveUp: true, wantServed: 1},
		{name: "one client cannot give up for all", delay: maxDelay, resets: 10, wantServed: requests - 10},
		{name: "a reset counts as giving up", delay: maxDelay, resets: 1, abandoned: minAbandoned - 1, wantServed: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			server := newServer(t, defaultOptions)
			shed := server.listener.shed
			client, conn := connectTo(t, server.port())
			go server.serveConn(conn)
			if test.othersGiveUp {
				shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
			}
			for range test.abandoned {
				shed.countLate(true)
			}

			sent := bytes.NewBufferString(http2Requests(requests))
			for i := range test.resets {
				lastID := uint32(2*requests - 1)
				_ = http2.NewFramer(sent, nil).WriteRSTStream(lastID-2*i, http2.ErrCodeCancel) // a buffer cannot fail
			}
			resume := delayNextRead(t, server)
			testutil.Must(sent.WriteTo(client))
			resume(test.delay)

			testutil.Eventually(t, "each request is served, refused or reset", func() bool {
				return server.requests.Load()+int64(metric.Value(shed.streams)) >= int64(requests-test.resets) &&
					server.requests.Load() >= test.wantServed
			})
			if served := server.requests.Load(); served != test.wantServed {
				t.Errorf("%d requests are served, want %d", served, test.wantServed)
			}
		})
	}
}

// If the node served the oldest request of each turn, it could work only for clients that have left.
func TestLateTurnServesItsNewestHTTP2Request(t *testing.T) {
	t.Parallel()
	serverTLS, clientTLS := selfSigned()
	clientTLS.ServerName = "example.com"

	tests := []struct {
		name                 string
		requests             int
		headerSize, bodySize int
		delay                time.Duration

		wantPath string
	}{
		{name: "small requests", requests: 20, delay: maxDelay, wantPath: "/20"},
		{name: "more than a buffer holds", requests: 20, headerSize: 1000, delay: 2 * maxDelay, wantPath: "/20"},
		{name: "the first 4 KiB are fresh enough", requests: 20, headerSize: 1000, delay: maxDelay, wantPath: "/3"},
		{name: "one request with a large body", requests: 1, bodySize: 10_000, delay: maxDelay, wantPath: "/1"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			paths := make(chan string, test.requests)
			server := newServer(t, func(o *Options) {
				o.TLS = serverTLS
				o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) { paths <- string(ctx.RequestURI()) }
			})
			shed := server.listener.shed
			shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test

			socket, conn := connectTo(t, server.port())
			go server.serveConn(conn)
			counted := &countingConn{Conn: socket}
			client := tls.Client(counted, clientTLS)
			framer := http2.NewFramer(client, client)
			testutil.Must(io.WriteString(client, http2Opening))
			awaitFrame(framer, http2.FrameSettings)

			// The server reads a frame and waits in the queue, while the requests arrive.
			resume := delayNextRead(t, server)
			_ = framer.WriteSettingsAck()
			awaitQueuedRead(t, server)
			counted.written = 0
			for n := range test.requests {
				writeRequest(framer, n+1, test.headerSize, test.bodySize)
			}
			testutil.Eventually(t, "all has arrived", func() bool {
				return unreadBytes(conn.socket) == counted.written
			})
			resume(test.delay)

			awaitFrame(framer, http2.FrameHeaders)
			if got := <-paths; got != test.wantPath {
				t.Errorf("the request for %s is served, want %s", got, test.wantPath)
			}
			testutil.Eventually(t, "all others are refused", func() bool {
				return int(metric.Value(shed.streams)) == test.requests-1
			})
		})
	}
}

// Otherwise, a heavy sender would gain the most from an overload.
func TestHTTP2CatchesUpOnlyWhileClientsGiveUp(t *testing.T) {
	t.Parallel()
	for _, clientsGiveUp := range []bool{false, true} {
		server := newServer(t, defaultOptions)
		if clientsGiveUp {
			server.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
		}
		client, conn := connectTo(t, server.port())
		defer conn.Close()

		resume := delayNextRead(t, server)
		testutil.Must(io.WriteString(client, "more than the buffer"))
		var reading sync.WaitGroup
		reading.Go(func() { testutil.Must(http2Conn{conn}.Read(make([]byte, 4))) })
		resume(maxDelay)
		reading.Wait()

		if got := conn.turn.mayContinue(); got != clientsGiveUp {
			t.Errorf("the turn may continue: %t, want %t", got, clientsGiveUp)
		}

		conn.turn.noteRead(maxCatchUp, maxCatchUp)
		if conn.turn.mayContinue() {
			t.Errorf("the turn may continue after %d bytes", conn.turn.size)
		}
	}
}

// This test looks at the stacks of all goroutines, so it is not parallel.
func TestHTTP2RequestThatWaitsBehindOthersIsRefused(t *testing.T) {
	carriers := make(chan *Conn, 2)
	server := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) { carriers <- ConnOf(ctx).carrier() }
	})
	server.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test

	client := dial(t, server.Addr())
	framer := http2.NewFramer(client, client)
	testutil.Must(io.WriteString(client, http2Opening))
	writeRequest(framer, 1, 0, 0)
	awaitFrame(framer, http2.FrameHeaders)

	// Earlier requests hold all permits while the next one arrives.
	permits := (<-carriers).streamPermits
	for range cap(permits) {
		permits <- struct{}{}
	}
	writeRequest(framer, 2, 0, 0)
	testutil.Eventually(t, "the request waits", func() bool { return isWaitingIn("waitForStreamTurn") })
	time.Sleep(targetDelay + time.Millisecond)
	<-permits

	// The first request can have been reset too, because its response did not wait for the end of its body.
	reset := awaitFrame(framer, http2.FrameRSTStream).(*http2.RSTStreamFrame)
	for reset.StreamID == 1 {
		reset = awaitFrame(framer, http2.FrameRSTStream).(*http2.RSTStreamFrame)
	}
	if reset.ErrCode != http2.ErrCodeRefusedStream || len(carriers) > 0 {
		t.Errorf("got %v, and the handler has run %d times; want only REFUSED_STREAM", reset.ErrCode, len(carriers))
	}
}

// isWaitingIn reports whether a goroutine is blocked on a semaphore below a function.
func isWaitingIn(function string) bool {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2) // a builder cannot fail

	return slices.ContainsFunc(strings.Split(stacks.String(), "\n\n"), func(stack string) bool {
		return strings.Contains(stack, "[chan send") && strings.Contains(stack, function)
	})
}

// The reader shares the turnstile with the requests of its connection. Behind all of them, it would see too late that
// the client has given up.
func TestWaitingHTTP2RequestsLetTheReaderPass(t *testing.T) {
	t.Parallel()
	const requests = 10
	tests := []struct {
		name          string
		clientsGiveUp bool

		wantStarted int
	}{
		{name: "patient clients are all served", wantStarted: requests},
		{name: "the others are refused once clients give up", clientsGiveUp: true, wantStarted: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				shed := newShedStats(zerolog.Nop(), prometheus.NewRegistry())
				conn := &Conn{listener: &listener{shed: shed}, turnstile: &turnstile{permits: make(chan struct{}, 1)}}
				conn.limitWaitingStreams()

				// The turnstile is taken. The requests arrive, and then the reader.
				conn.turnstile.permits <- struct{}{}
				started := make(chan struct{}, requests+1)
				for range requests {
					go func() {
						if conn.waitForStreamTurn() {
							started <- struct{}{}
						}
					}()
				}
				synctest.Sleep(maxDelay)
				go func() {
					conn.turnstile.permits <- struct{}{}
					started <- struct{}{}
				}()
				synctest.Wait()

				if test.clientsGiveUp {
					shed.givingUp.note()
				}
				<-conn.turnstile.permits
				synctest.Wait()
				if got := len(started); got != 2 {
					t.Fatalf("%d have passed the turnstile, want one request and the reader", got)
				}

				<-conn.turnstile.permits
				synctest.Wait()
				if got := len(started) - 1; got != test.wantStarted {
					t.Errorf("%d requests have started, want %d", got, test.wantStarted)
				}
			})
		})
	}
}

func TestDroppedHTTP2DataFailsItsRequest(t *testing.T) {
	t.Parallel()
	handling, bodyErr := make(chan struct{}), make(chan error, 1)
	server := newServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			close(handling)
			_, err := io.ReadAll(ctx.RequestBodyStream())
			bodyErr <- err
		}
	})
	client, conn := connectTo(t, server.port())
	go server.serveConn(conn)

	const post = "\x83\x86\x84\x01\x01a" // POST http://a/ in HPACK
	testutil.Must(io.WriteString(client, http2Opening))
	framer := http2.NewFramer(client, nil)
	_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte(post), EndHeaders: true})
	<-handling

	resume := delayNextRead(t, server)
	_ = framer.WriteData(1, true, []byte("the body"))
	closeWrite(t, client, conn.socket)
	resume(maxDelay)

	if err := <-bodyErr; err == nil {
		t.Error("the request looks complete")
	}
}
