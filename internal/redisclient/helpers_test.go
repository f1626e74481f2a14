package redisclient

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// fakeSentinel is a Redis Sentinel that always names the same master. It is silent until awake is closed, and once
// isHung is set.
type fakeSentinel struct {
	addr   string
	master string
	awake  chan struct{}
	isHung atomic.Bool
}

// startSleepingSentinel returns a sentinel that accepts connections until the test ends, but is not awake yet.
func startSleepingSentinel(t *testing.T, master string) *fakeSentinel {
	t.Helper()
	sentinel := &fakeSentinel{master: master, awake: make(chan struct{})}
	sentinel.addr = listen(t, sentinel.serve)
	return sentinel
}

// startSentinel returns a sentinel that responds until the test ends.
func startSentinel(t *testing.T, master string) *fakeSentinel {
	t.Helper()
	sentinel := startSleepingSentinel(t, master)
	close(sentinel.awake)
	return sentinel
}

// namedAddr returns the address of the sentinel with a host name, which a client must look up.
func (s *fakeSentinel) namedAddr() string {
	return strings.Replace(s.addr, "127.0.0.1", "sentinel.test", 1)
}

// serve replies to the commands of one connection.
func (s *fakeSentinel) serve(conn net.Conn) {
	<-s.awake
	in := bufio.NewReader(conn)
	for {
		words, err := readCommand(in)
		if err != nil {
			return
		}
		if !s.isHung.Load() {
			_, _ = io.WriteString(conn, s.replyTo(words))
		}
	}
}

// replyTo returns the reply to a command in RESP, the protocol of Redis.
func (s *fakeSentinel) replyTo(words []string) string {
	bulkString := func(text string) string { return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text) }

	switch command := strings.ToLower(strings.Join(words, " ")); {
	case strings.HasPrefix(command, "sentinel get-master-addr-by-name"):
		host, port, _ := net.SplitHostPort(s.master)
		return "*2\r\n" + bulkString(host) + bulkString(port)
	case strings.HasPrefix(command, "subscribe"):
		return "*3\r\n" + bulkString("subscribe") + bulkString(words[1]) + ":1\r\n"
	case strings.HasPrefix(command, "ping"):
		return "+PONG\r\n"
	default:
		return "*0\r\n"
	}
}

// readCommand reads the words of one command in RESP.
func readCommand(in *bufio.Reader) ([]string, error) {
	readLength := func() (int, error) {
		line, err := in.ReadString('\n')
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(strings.TrimSpace(line[1:]))
	}

	count, err := readLength()
	if err != nil {
		return nil, err
	}

	words := make([]string, count)
	for i := range words {
		size, err := readLength()
		if err != nil {
			return nil, err
		}
		word := make([]byte, size+len("\r\n"))
		if _, err := io.ReadFull(in, word); err != nil {
			return nil, err
		}
		words[i] = string(word[:size])
	}
	return words, nil
}

// listen runs serve for each connection to the returned address.
func listen(t *testing.T, serve func(net.Conn)) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() {
				defer conn.Close()
				serve(conn)
			})
		}
	})
	t.Cleanup(running.Wait)
	t.Cleanup(func() { listener.Close() })

	return listener.Addr().String()
}
