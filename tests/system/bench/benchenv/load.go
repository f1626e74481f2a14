//go:build linux

package benchenv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Load sends requests over 64 connections from a single thread. It ends after a number of requests or
// after a duration.
type Load struct {
	Addrs    []string      // each gets the same number of connections
	Requests int           // 0: no limit
	Duration time.Duration // 0: no limit
	// Rate is the number of requests per second, evenly spaced. 0: each connection sends its next
	// request as soon as it has a response.
	Rate float64
	// NewConnections replaces a connection after each response.
	NewConnections bool
	// Request returns the next request to Addrs[i]. The bytes may change after the next call.
	Request func(i int) []byte
}

// InTurn returns a [Load.Request] that sends the requests one after the other, and then starts again.
func InTurn(requests [][]byte) func(int) []byte {
	sent := 0
	return func(int) []byte {
		sent++
		return requests[sent%len(requests)]
	}
}

// Latency is how long responses took, from the time when a request was due to the last byte of its
// response. This includes the time that a request had to wait for a free connection.
type Latency struct {
	Requests      int
	PerSecond     float64
	P50, P99, Max time.Duration
}

// Milliseconds returns a duration as a number.
func Milliseconds(d time.Duration) float64 { return 1000 * d.Seconds() }

const (
	connections     = 64
	responseTimeout = time.Minute
	sliceLength     = 100 * time.Microsecond
)

// Run sends the load. It fails the benchmark at the first response that is not a 200: the latency of
// errors is meaningless.
func (l Load) Run(tb testing.TB) Latency {
	tb.Helper()
	latency, err := l.run(tb.Context())
	if err != nil {
		tb.Fatalf("the load failed after %d responses: %v", latency.Requests, err)
	}
	return latency
}

func (l Load) run(ctx context.Context) (Latency, error) {
	defer shortenSlices()()
	s := &sender{Load: l, conns: make([]conn, connections), polls: make([]unix.PollFd, connections)}
	defer s.close()
	for i := range connections {
		if err := s.connect(i); err != nil {
			return Latency{}, err
		}
		s.idle = append(s.idle, i)
	}
	s.start = time.Now()
	err := s.run(ctx)
	return latencyOf(s.took, time.Since(s.start)), err
}

// shortenSlices asks the scheduler to run this thread for a short time as soon as it wakes (Linux 6.12
// and later). Otherwise it waits for milliseconds behind the upstream, which has the same core.
func shortenSlices() (restore func()) {
	runtime.LockOSThread()
	before, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return runtime.UnlockOSThread
	}
	short := *before
	short.Runtime = uint64(sliceLength)
	_ = unix.SchedSetAttr(0, &short, 0) // older kernels ignore it
	return func() {
		_ = unix.SchedSetAttr(0, before, 0)
		runtime.UnlockOSThread()
	}
}

// sender is a running load. It uses poll(2) directly: the Go scheduler would add delays.
type sender struct {
	Load
	start time.Time
	conns []conn
	polls []unix.PollFd // of conns
	idle  []int         // indexes of conns, least recently used first
	sent  int
	took  []time.Duration
}

type conn struct {
	due      time.Time // of the request that waits for its response
	response []byte    // what has arrived
}

// connect opens connection i, and closes the one that it replaces.
func (s *sender) connect(i int) error {
	s.disconnect(i)

	addr := s.Addrs[i%len(s.Addrs)]
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	s.polls[i] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	if err := unix.Connect(fd, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}); err != nil {
		return fmt.Errorf("cannot connect to %s: %w", addr, err)
	}
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
}

// disconnect closes connection i, if it is open.
func (s *sender) disconnect(i int) {
	if s.polls[i].Events != 0 {
		_ = unix.Close(int(s.polls[i].Fd))
		s.polls[i] = unix.PollFd{}
	}
}

func (s *sender) close() {
	for i := range s.polls {
		s.disconnect(i)
	}
}

func (s *sender) run(ctx context.Context) error {
	for {
		wait, err := s.sendDue()
		if err != nil || (len(s.idle) == len(s.conns) && wait < 0) {
			return err // all responses have arrived
		}
		if wait < 0 {
			wait = responseTimeout
		}
		timeout := unix.NsecToTimespec(int64(wait))
		ready, err := unix.Ppoll(s.polls, &timeout, nil)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case ready == 0 && wait == responseTimeout:
			return fmt.Errorf("no response for %s", responseTimeout)
		}
		for i := range s.polls {
			if s.polls[i].Revents != 0 {
				if err := s.receive(i); err != nil {
					return err
				}
			}
		}
	}
}

// sendDue sends the requests that are due, as long as there are idle connections. It returns the time
// until the next one is due. That is negative if nothing can be sent before a response arrives.
func (s *sender) sendDue() (wait time.Duration, err error) {
	for len(s.idle) > 0 {
		now := time.Now()
		due := now
		if s.Rate > 0 {
			due = s.start.Add(time.Duration(float64(s.sent) / s.Rate * float64(time.Second)))
		}
		if (s.Requests > 0 && s.sent == s.Requests) || (s.Duration > 0 && due.Sub(s.start) >= s.Duration) {
			return -1, nil
		}
		if due.After(now) {
			return due.Sub(now), nil
		}
		i := s.idle[0]
		s.idle = s.idle[1:]
		s.conns[i].due = due
		request := s.Request(i % len(s.Addrs))
		s.sent++
		if n, err := unix.Write(int(s.polls[i].Fd), request); err != nil || n < len(request) {
			return 0, fmt.Errorf("sent %d of %d bytes: %w", n, len(request), err)
		}
	}
	return -1, nil
}

func (s *sender) receive(i int) error {
	c := &s.conns[i]
	c.response = slices.Grow(c.response, 4096)
	free := c.response[len(c.response):cap(c.response)]
	n, err := unix.Read(int(s.polls[i].Fd), free)
	if err != nil {
		return err
	}
	if n == 0 {
		return errors.New("connection closed")
	}
	c.response = c.response[:len(c.response)+n]
	complete, err := isComplete(c.response)
	if complete {
		s.took = append(s.took, time.Since(c.due))
		s.idle = append(s.idle, i)
		c.response = c.response[:0]
	}
	if complete && s.NewConnections {
		// Close it with a reset. Otherwise TIME_WAIT uses up the local ports, and the load measures its own search.
		err := unix.SetsockoptLinger(int(s.polls[i].Fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		if err != nil {
			return err
		}
		return s.connect(i)
	}
	return err
}

// isComplete reports whether the bytes are a whole response. It fails if that is not a 200 of known
// length.
func isComplete(response []byte) (bool, error) {
	header, body, found := bytes.Cut(response, []byte("\r\n\r\n"))
	if !found {
		return false, nil
	}
	if !bytes.HasPrefix(header, []byte("HTTP/1.1 200 ")) {
		return false, fmt.Errorf("response is not a 200: %.500q", header)
	}
	_, rest, _ := bytes.Cut(bytes.ToLower(header), []byte("\r\ncontent-length: ")) // haproxy writes lower case
	digits, _, _ := bytes.Cut(rest, []byte("\r\n"))
	length, err := strconv.Atoi(string(digits))
	if err != nil || len(body) > length {
		return false, fmt.Errorf("response has a body of %d bytes and Content-Length %q", len(body), digits)
	}
	return len(body) == length, nil
}

func latencyOf(took []time.Duration, elapsed time.Duration) Latency {
	if len(took) == 0 {
		return Latency{}
	}
	slices.Sort(took)
	at := func(quantile float64) time.Duration { return took[int(quantile*float64(len(took)-1))] }
	return Latency{
		Requests:  len(took),
		PerSecond: float64(len(took)) / elapsed.Seconds(),
		P50:       at(0.5),
		P99:       at(0.99),
		Max:       at(1),
	}
}
