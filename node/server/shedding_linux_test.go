package server

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"
	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const getRequest = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"

// delayNextRead makes the next read of a server wait in the queue. The returned function ends the wait as if it had
// lasted for delay on an overloaded node, or on a node that is not overloaded if delay is 0.
func delayNextRead(t *testing.T, s *testServer) (resume func(delay time.Duration)) {
	q := s.listener.queue
	testutil.Eventually(t, "the queue is empty", func() bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.isRunning {
			return false
		}
		q.isRunning = true
		q.permits.Store(0)
		return true
	})

	return func(delay time.Duration) {
		awaitQueuedRead(t, s)

		q.mu.Lock()
		defer q.mu.Unlock()
		for _, w := range append(q.waiting[admittedWork], q.waiting[newWork]...) {
			w.start <- delay
		}
		q.waiting = [priorities][]waiter{}
		q.permits.Store(roundSize)
		q.isRunning = false
	}
}

// awaitQueuedRead waits until a read is in the queue, after [delayNextRead].
func awaitQueuedRead(t *testing.T, s *testServer) {
	testutil.Eventually(t, "the read waits", func() bool { return s.listener.queue.state().length == 1 })
}

// closeWrite closes the client's sending side, and waits until the server can see that.
func closeWrite(t *testing.T, client net.Conn, socket *net.TCPConn) {
	_ = client.(*net.TCPConn).CloseWrite()
	testutil.Eventually(t, "the FIN has arrived", func() bool { return peerClosed(socket) })
}

func TestSheddingOfRequests(t *testing.T) {
	t.Parallel()
	const noResponse = 0
	tests := []struct {
		name         string
		delay        time.Duration
		halfCloses   bool
		othersGiveUp bool

		wantStatus int
	}{
		{name: "without overload, a client that half-closes is served", halfCloses: true, wantStatus: 200},
		{name: "so it is after a short wait", delay: targetDelay, halfCloses: true, wantStatus: 200},
		{name: "a late request of a client that has left", delay: maxDelay, halfCloses: true, wantStatus: noResponse},
		{name: "a late request is served", delay: maxDelay, othersGiveUp: true, wantStatus: 200},
		{name: "patient clients are served however late", delay: time.Minute, wantStatus: 200},
		{name: "too late while clients give up", delay: 2 * maxDelay, othersGiveUp: true, wantStatus: 503},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			server := newServer(t, defaultOptions)
			client, conn := connectTo(t, server.port())
			go server.serveConn(conn)
			if test.othersGiveUp {
				server.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
			}

			resume := delayNextRead(t, server)
			testutil.Must(io.WriteString(client, getRequest))
			if test.halfCloses {
				closeWrite(t, client, conn.socket)
			}
			resume(test.delay)

			status := noResponse
			if resp, err := http.ReadResponse(bufio.NewReader(client), nil); err == nil {
				status = resp.StatusCode
				_ = resp.Body.Close()
			}
			if status != test.wantStatus {
				t.Errorf("got status %d, want %d", status, test.wantStatus)
			}

			shed := server.listener.shed
			dropped := metric.Value(shed.abandoned) + metric.Value(shed.requests)
			if (dropped == 0) != (test.wantStatus == 200) {
				t.Errorf("%d requests are counted as shed", dropped)
			}
		})
	}
}

func TestOverloadDropsNoPartOfARequest(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	client, conn := connectTo(t, server.port())
	defer conn.Close()
	conn.session = &session{}
	conn.phase.Store(busy)

	const last = "the last message of a WebSocket"
	resume := delayNextRead(t, server)
	testutil.Must(io.WriteString(client, last))
	closeWrite(t, client, conn.socket)

	received := make(chan []byte)
	go func() { received <- testutil.Must(io.ReadAll(conn)) }()
	resume(time.Minute)

	if got := string(<-received); got != last {
		t.Errorf("got %q, want %q", got, last)
	}
}

// backlogLimit returns how many connections the kernel accepts ahead of a port.
func backlogLimit(p *port) (limit uint32) {
	control(p.TCPListener, func(fd int) {
		limit = testutil.Must(unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)).Sacked
	})
	return limit
}

func TestStandingBacklogIsShedAndShortened(t *testing.T) {
	t.Parallel()
	p := newServer(t, func(o *Options) { o.LimitAddr = trustLoopback }).port()
	fullLimit := backlogLimit(p)

	isShed := func(waited time.Duration) bool {
		client := dial(t, p.Addr().String())
		socket := testutil.Must(p.AcceptTCP())
		defer socket.Close()
		closeWrite(t, client, socket)
		return p.shedConn(socket, waited)
	}

	if isShed(time.Minute) || backlogLimit(p) != fullLimit {
		t.Error("one long wait, as after a pause of the process, counts as overload")
	}

	p.backlog.saturation.total = overloadTime
	if !isShed(maxDelay) || backlogLimit(p) != min(shortBacklog, fullLimit) {
		t.Errorf("a standing backlog is not shed, or has the limit %d", backlogLimit(p))
	}

	// While clients give up, others are not served too late either.
	p.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
	for waited, want := range map[time.Duration]bool{maxDelay: false, 2 * maxDelay: true} {
		dial(t, p.Addr().String())
		socket := testutil.Must(p.AcceptTCP())
		if got := p.shedConn(socket, waited); got != want {
			t.Errorf("a client that has waited for %v is shed: %t, want %t", waited, got, want)
		}
		_ = socket.Close()
	}

	if isShed(0) || backlogLimit(p) != min(shortBacklog, fullLimit) {
		t.Errorf("while clients give up, an empty backlog is shed, or has the limit %d", backlogLimit(p))
	}

	p.listener.shed.givingUp.last.Store(nil)
	if isShed(0) || backlogLimit(p) != fullLimit {
		t.Errorf("an empty backlog is still shed, or has the limit %d", backlogLimit(p))
	}
}

func TestEachOverloadIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := &testutil.Buffer{}
		shed := newShedStats(zerolog.New(logs), prometheus.NewRegistry())

		for _, pause := range []time.Duration{0, time.Second, recentTime} {
			time.Sleep(pause)
			shed.countLate(false)
		}

		if got := strings.Count(logs.String(), "node is overloaded"); got != 2 {
			t.Errorf("two overloads have %d lines in the log: %s", got, logs)
		}
	})
}

// Otherwise, the node would spend the seconds after a burst on connections that nobody waits for.
func TestLongBacklogIsTrimmedOnceClientsGiveUp(t *testing.T) {
	t.Parallel()
	const excess = 10
	p := newServer(t, func(o *Options) { o.LimitAddr = trustLoopback }).port()
	if backlogLimit(p) < 2*shortBacklog {
		testutil.NotRun(t, "trimming a long backlog", "net.core.somaxconn is too low")
	}

	var clients []net.Conn
	for range 2 + excess + shortBacklog {
		clients = append(clients, dial(t, p.Addr().String()))
	}
	testutil.Eventually(t, "all are in the backlog", func() bool { return backlogLength(p) == len(clients) })
	p.backlog.saturation.total = overloadTime

	p.shedConn(closeLater(t, testutil.Must(p.AcceptTCP())).(*net.TCPConn), 2*maxDelay)
	if got, want := backlogLength(p), len(clients)-1; got != want {
		t.Errorf("the backlog has %d patient clients, want all %d", got, want)
	}

	p.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
	p.shedConn(testutil.Must(p.AcceptTCP()), 2*maxDelay)

	next := closeLater(t, testutil.Must(p.AcceptTCP()))
	if got, want := next.RemoteAddr().String(), clients[2+excess].LocalAddr().String(); got != want {
		t.Errorf("the next client is %s, want %s, the oldest of the last %d", got, want, shortBacklog)
	}
}

func TestOverloadedQueueShortensTheBacklog(t *testing.T) {
	t.Parallel()
	for _, standsFor := range []time.Duration{overloadTime / 2, overloadTime} {
		p := newServer(t, defaultOptions).port()
		want := backlogLimit(p)
		if standsFor == overloadTime {
			want = min(shortBacklog, want)
		}

		synctest.Test(t, func(t *testing.T) {
			q := newFullQueue(t)
			q.add(minCrowd, newWork)
			q.saturation.total = standsFor
			time.Sleep(maxDelay)

			p.listener.queue = q.workQueue
			go p.waitForCPU()
			synctest.Wait()
		})

		if got := backlogLimit(p); got != want {
			t.Errorf("the queue has stood for %v, and the backlog has the limit %d, want %d", standsFor, got, want)
		}
	}
}

// backlogLength returns how many connections wait in the backlog of a port.
func backlogLength(p *port) (length int) {
	control(p.TCPListener, func(fd int) {
		length = int(testutil.Must(unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)).Unacked)
	})
	return length
}

func TestPortWaitsForACrowd(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		waiting    int
		delay      time.Duration
		backlog    time.Duration // for how long it has been standing
		isStopping bool

		wantAccepted int // before the next round
	}{
		{name: "a few addresses, however slow", waiting: minCrowd - 1, delay: time.Minute, wantAccepted: 100},
		{name: "a standing backlog", backlog: overloadTime, wantAccepted: acceptBatch - 1},
		{name: "a crowd", waiting: minCrowd, delay: targetDelay, wantAccepted: acceptBatch - 1},
		{name: "a crowd that waits for long", waiting: minCrowd, delay: maxDelay, wantAccepted: 0},
		{name: "a shutdown", waiting: minCrowd, delay: maxDelay, isStopping: true, wantAccepted: 100},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := newFullQueue(t)
				q.add(test.waiting, newWork)
				time.Sleep(test.delay)

				p := &port{listener: &listener{queue: q.workQueue}}
				p.backlog.saturation.total = test.backlog
				p.listener.stopping.Store(test.isStopping)
				accepted := make(chan struct{}, 100)
				go func() {
					for range cap(accepted) {
						p.waitForCPU()
						accepted <- struct{}{}
					}
				}()
				synctest.Wait()

				if len(accepted) != test.wantAccepted {
					t.Errorf("the port has accepted %d connections, want %d", len(accepted), test.wantAccepted)
				}
			})
		})
	}
}

func TestShutdownServesARequestThatWaitsForItsTurn(t *testing.T) {
	t.Parallel()
	for name, isFirst := range map[string]bool{"the first request": true, "a later request": false} {
		t.Run(name, func(t *testing.T) {
			server := newServer(t, defaultOptions)
			client, conn := connectTo(t, server.port())
			conn.timed.openedAt = time.Now().Add(-2 * firstRequestGrace)
			go server.serveConn(conn)
			reader := bufio.NewReader(client)
			if !isFirst {
				expectServed(t, client, reader)
			}

			resume := delayNextRead(t, server)
			testutil.Must(io.WriteString(client, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n"))
			awaitQueuedRead(t, server)
			server.listener.closeIdle()
			testutil.Must(io.WriteString(client, "hello")) // needs another read, which must not be interrupted
			resume(0)

			if status, err := reader.ReadString('\n'); status != "HTTP/1.1 200 OK\r\n" {
				t.Errorf("got %q and %v, want status 200", status, err)
			}
		})
	}
}

// A flood would fill a short backlog, and the kernel would then drop the connections of all other clients.
func TestOnlyManyClientsOverloadTheBacklog(t *testing.T) {
	t.Parallel()
	const conns = 64
	inTurn := func(addresses int) func(int) int {
		return func(conn int) int { return conn % addresses }
	}
	floodAmongOthers := func(conn int) int {
		if conn%4 == 0 {
			return conn
		}
		return 0
	}

	tests := []struct {
		name               string
		clientOf           func(conn int) int
		isTrusted, isProxy bool

		wantOverload bool
	}{
		{name: "one address", clientOf: inTurn(1)},
		{name: "a few addresses", clientOf: inTurn(minClients - 1)},
		{name: "one address among many others", clientOf: floodAmongOthers},
		{name: "many addresses", clientOf: inTurn(minClients), wantOverload: true},
		{name: "a trusted HTTP proxy", clientOf: inTurn(1), isTrusted: true, wantOverload: true},
		{name: "one client with the PROXY protocol", clientOf: inTurn(1), isProxy: true},
		{name: "many clients with the PROXY protocol", clientOf: inTurn(minClients), isProxy: true, wantOverload: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			p := newServer(t, func(o *Options) {
				if test.isTrusted || test.isProxy {
					o.LimitAddr = trustLoopback
				}
				if test.isProxy {
					o.AcceptsProxyHeader = netip.Addr.IsLoopback
				}
			}).port()

			for i := range conns {
				host := byte(1 + test.clientOf(i))
				sent := getRequest
				dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}
				if test.isProxy {
					sent = fmt.Sprintf("PROXY TCP4 192.0.2.%d 192.0.2.99 1000 80\r\n", host)
					dialer.LocalAddr = nil
				}
				client := closeLater(t, testutil.Must(dialer.Dial("tcp", p.Addr().String())))
				socket := testutil.Must(p.AcceptTCP())
				testutil.Must(io.WriteString(client, sent))
				testutil.Eventually(t, "the data has arrived", func() bool {
					return peekAvailable(socket, make([]byte, len(sent))) == len(sent)
				})

				p.backlog.saturation.total = overloadTime
				p.shedConn(socket, maxDelay)

				if got, _ := readAvailable(socket, make([]byte, len(sent))); got != len(sent) {
					t.Errorf("%d of %d bytes are left to read", got, len(sent))
				}
				_ = socket.Close()
			}

			if p.backlog.isShort != test.wantOverload {
				t.Errorf("the backlog is short: %t, want %t", p.backlog.isShort, test.wantOverload)
			}
		})
	}
}

// The limit on file descriptors applies to the whole process. So this test is not parallel.
func TestLackOfFileDescriptorsIsNoOverload(t *testing.T) {
	p := newServer(t, defaultOptions).port()
	p.backlog.saturation.total = overloadTime
	dial(t, p.Addr().String())

	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	setLimit := func(files uint64) {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: files, Max: limit.Max}); err != nil {
			t.Error(err)
		}
	}

	synctest.Test(t, func(t *testing.T) {
		setLimit(0)
		go func() { _, _ = p.accept() }() // fails when the port is closed
		synctest.Wait()
		setLimit(limit.Cur)

		if p.backlog.saturation.isOverload() {
			t.Error("the wait for a file descriptor counts as overload")
		}
		_ = p.Close()
		time.Sleep(acceptPause)
	})
}

// Otherwise, a TCP health check would turn the late responses of patient clients into 503s.
func TestClientsGiveUpOnlyIfManyLeave(t *testing.T) {
	t.Parallel()
	for oneIn, want := range map[int]bool{1: true, 8: true, 10: false, 1000: false} {
		synctest.Test(t, func(t *testing.T) {
			shed := newShedStats(zerolog.Nop(), prometheus.NewRegistry())
			for i := range 1000 {
				shed.countLate(i%oneIn == 0)
			}
			if got := shed.isTooLate(time.Minute); got != want {
				t.Errorf("if one in %d clients leaves, late work is refused: %t, want %t", oneIn, got, want)
			}

			time.Sleep(recentTime)
			shed.countLate(false)
			if shed.isTooLate(time.Minute) {
				t.Errorf("one in %d clients has left long ago, and late work is still refused", oneIn)
			}
		})
	}
}

// What follows the dropped bytes could otherwise complete a request that has a gap.
func TestNothingIsReadAfterDroppedData(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	client, conn := connectTo(t, server.port())
	defer conn.Close()

	resume := delayNextRead(t, server)
	testutil.Must(io.WriteString(client, getRequest))
	closeWrite(t, client, conn.socket)

	received := make(chan []byte)
	go func() {
		_, _ = conn.Read(make([]byte, 4))
		received <- testutil.Must(io.ReadAll(conn))
	}()
	resume(maxDelay)

	if got := <-received; len(got) > 0 {
		t.Errorf("got %q after the dropped bytes", got)
	}
}

// A close with unread data would reset the connection, and a client that still uploads would lose its response.
func TestLingeringCloseIsNotShed(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	client, conn := connectTo(t, server.port())
	conn.mustLinger.Store(true)

	resume := delayNextRead(t, server)
	testutil.Must(io.WriteString(client, "the rest of a body"))
	closeWrite(t, client, conn.socket)

	closed := make(chan error)
	go func() { closed <- conn.Close() }()
	resume(maxDelay)
	<-closed

	if abandoned := metric.Value(server.listener.shed.abandoned); abandoned != 0 {
		t.Errorf("%d connections are shed, want 0", abandoned)
	}
}

// isAdmitted sends a byte, and reports whether its read goes before new work.
func isAdmitted(t *testing.T, server *testServer, client net.Conn, text byte) bool {
	resume := delayNextRead(t, server)
	defer resume(0)
	testutil.Must(client.Write([]byte{text}))
	awaitQueuedRead(t, server)

	q := server.listener.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting[admittedWork]) == 1
}

func TestTrickledHeaderLosesItsPriority(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	client, conn := connectTo(t, server.port())
	go server.serveConn(conn)

	for i := range maxEarlyReads + 1 {
		if got, want := isAdmitted(t, server, client, getRequest[i]), i < maxEarlyReads; got != want {
			t.Errorf("read %d goes before new work: %t, want %t", i, got, want)
		}
	}
}

func TestParkedConnectionWaitsOnceForARequest(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	client, conn := connectTo(t, server.port())
	conn.phase.Store(busy)
	conn.startIdleTimeout()
	server.listener.park(conn)

	for i, want := range []bool{false, true, false} {
		if got := isAdmitted(t, server, client, getRequest[i]); got != want {
			t.Errorf("read %d goes before new work: %t, want %t", i, got, want)
		}
	}
}

func TestPipelinedRequestIsJudgedByItsOwnTurn(t *testing.T) {
	t.Parallel()
	handling, proceed := make(chan struct{}, 2), make(chan struct{})
	server := newServer(t, func(o *Options) {
		o.Handler = func(*fasthttp.RequestCtx, Request, error) {
			handling <- struct{}{}
			<-proceed
		}
	})
	server.listener.shed.givingUp.last.Store(new(time.Now().Add(time.Hour))) // outlasts a slow test
	client, conn := connectTo(t, server.port())
	go server.serveConn(conn)

	testutil.Must(io.WriteString(client, getRequest+"HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"))
	<-handling
	resume := delayNextRead(t, server)
	close(proceed)
	resume(2 * maxDelay)

	got := string(testutil.Must(io.ReadAll(client)))
	if !strings.HasPrefix(got, "HTTP/1.1 200") || !strings.Contains(got, "HTTP/1.1 503") {
		t.Errorf("got %q, want a 200 and a 503", got)
	}
	if !strings.HasSuffix(got, "\r\n\r\n") {
		t.Errorf("got %q, want no body for HEAD", got)
	}
}
