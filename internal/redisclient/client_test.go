package redisclient

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sentinel is a fake Redis Sentinel that names the master. It is silent until awake is closed, and once hung is set.
type sentinel struct {
	master string
	hung   atomic.Bool
	awake  chan struct{}
}

func (s *sentinel) serve(conn net.Conn) {
	<-s.awake
	in := bufio.NewReader(conn)
	for {
		words, err := readCommand(in)
		if err != nil {
			return
		}
		if !s.hung.Load() {
			_, _ = io.WriteString(conn, s.answer(words))
		}
	}
}

func (s *sentinel) answer(words []string) string {
	text := func(words ...string) string {
		out := fmt.Sprintf("*%d\r\n", len(words))
		for _, w := range words {
			out += fmt.Sprintf("$%d\r\n%s\r\n", len(w), w)
		}
		return out
	}
	switch what := strings.ToLower(strings.Join(words, " ")); {
	case strings.HasPrefix(what, "sentinel get-master-addr-by-name"):
		host, port, _ := net.SplitHostPort(s.master)
		return text(host, port)
	case strings.HasPrefix(what, "subscribe"):
		return fmt.Sprintf("*3\r\n$9\r\nsubscribe\r\n$%d\r\n%s\r\n:1\r\n", len(words[1]), words[1])
	case strings.HasPrefix(what, "ping"):
		return "+PONG\r\n"
	default:
		return "*0\r\n"
	}
}

func readCommand(in *bufio.Reader) ([]string, error) {
	number := func() (int, error) {
		line, err := in.ReadString('\n')
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(strings.TrimSpace(line[1:]))
	}
	n, err := number()
	if err != nil {
		return nil, err
	}
	words := make([]string, n)
	for i := range words {
		size, err := number()
		if err != nil {
			return nil, err
		}
		word := make([]byte, size+2)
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
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := l.Accept()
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
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// If a sentinel hangs, for example because its machine has failed together with the master's, the client
// uses another one. This test uses the network, because the client holds a mutex while it waits.
func TestClientLeavesHungSentinel(t *testing.T) {
	t.Parallel()
	master := miniredis.RunT(t)
	first := &sentinel{master: master.Addr(), awake: make(chan struct{})}
	second := &sentinel{master: master.Addr(), awake: make(chan struct{})}

	cfg := DefaultConfig()
	cfg.Mode = ModeSentinel
	cfg.MasterName = "main"
	cfg.Addrs = []string{listen(t, first.serve), listen(t, second.serve)}
	close(first.awake)
	client, err := New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	testutil.Eventually(t, "the master responds", func() bool { return client.Ping(t.Context()).Err() == nil })

	first.hung.Store(true)
	close(second.awake)
	o := client.UniversalClient.(*redis.Client).Options()
	testutil.Eventually(t, "the second sentinel names the master", func() bool {
		conn, err := o.Dialer(t.Context(), "tcp", o.Addr)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
	// The client waits twice for the hung sentinel, then for the others and for the master.
	if o.DialTimeout < 4*o.ReadTimeout {
		t.Errorf("the timeout of an attempt to connect is %s, want at least 4 times %s", o.DialTimeout, o.ReadTimeout)
	}
}

func TestTLSFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "redis")
	f := func(want string, c TLSConfig) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c.Enabled = true
			out, err := c.config()

			isUnusable := want == "" && (err != nil || out.RootCAs == nil || out.GetClientCertificate == nil)
			lacksError := want != "" && (err == nil || !strings.HasPrefix(err.Error(), want))
			if isUnusable || lacksError {
				t.Errorf("%+v: got the error %v, want %q", c, err, want)
			}
		})
	}
	f("", TLSConfig{CAFile: certFile, CertFile: certFile, KeyFile: keyFile})
	f("tls.ca_file: cannot read root certificates: ", TLSConfig{CAFile: dir + "/missing.crt"})
	f("tls.ca_file: must contain a PEM certificate", TLSConfig{CAFile: keyFile})
	f("tls.cert_file: cannot use the certificate in ", TLSConfig{CertFile: keyFile, KeyFile: certFile})
}

func TestTooLargeRepliesAreRejected(t *testing.T) {
	t.Parallel()
	f := func(reply string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(reply), func(t *testing.T) {
			t.Helper()
			c := replyChecker{}
			got := true
			for i := 0; i < len(reply) && got; i++ { // one byte at a time
				got = c.check([]byte{reply[i]})
			}
			if got != want {
				t.Errorf("%q: got %t, want %t", reply, got, want)
			}
		})
	}
	f("*2\r\n$5\r\n*9999\r\n:99999999999\r\n$-1\r\n+OK\r\n", true)
	f("*1048576\r\n", true)
	f("*1048577\r\n", false)
	f("$8388608\r\n", true)
	f("$8388609\r\n", false)
	f("*1\r\n$99999999999999999999999999\r\n", false)
}

func TestLongTimeoutAlsoAppliesToConnecting(t *testing.T) {
	t.Parallel()
	cfg := DefaultConfig()
	cfg.Addrs = []string{"redis.test:6379"}
	cfg.TimeoutMS = 5000
	start := time.Now()
	deadlines := make(chan time.Time, 1)
	client, err := New(cfg, func(ctx context.Context, _, _ string) (net.Conn, error) {
		deadline, _ := ctx.Deadline()
		select {
		case deadlines <- deadline:
		default:
		}
		return nil, net.ErrClosed
	})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if got := (<-deadlines).Sub(start); got < cfg.timeout() {
		t.Errorf("connecting may take %s, want %s", got, cfg.timeout())
	}
}

// Nodes of different releases must find each other's certificates and locks.
func TestNamesOfValuesAndLocks(t *testing.T) {
	t.Parallel()
	v := Values{Client: &Client{Prefix: "gateway:"}}
	if value, lock := v.valueKey("a"), v.lockKey("a"); value != "gateway:value:a" || lock != "gateway:lock:a" {
		t.Errorf("got %s and %s", value, lock)
	}
}
