package redisclient

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If a sentinel hangs, for example because its machine has failed together with the master's, the client
// uses another one. This test uses the network, because the client holds a mutex while it waits.
func TestClientLeavesHungSentinel(t *testing.T) {
	t.Parallel()
	master := miniredis.RunT(t)
	first := startSentinel(t, master.Addr())
	second := startSleepingSentinel(t, master.Addr()) // so that the client settles on the first

	config := DefaultConfig()
	config.Mode = ModeSentinel
	config.MasterName = "main"
	config.Addrs = []string{first.addr, second.addr}
	client, err := New(config, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	testutil.Eventually(t, "the master responds", func() bool { return client.Ping(t.Context()).Err() == nil })

	first.isHung.Store(true)
	close(second.awake)

	// Only a new connection needs a sentinel, so call the dialer of the connection pool.
	pool := client.UniversalClient.(*redis.Client).Options()
	testutil.Eventually(t, "the second sentinel names the master", func() bool {
		conn, err := pool.Dialer(t.Context(), "tcp", pool.Addr)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})

	// In one dial, the client waits twice for the hung sentinel, then for the others and for the master.
	if pool.DialTimeout < 4*pool.ReadTimeout {
		t.Errorf("the timeout of a dial is %s, want at least 4 times %s", pool.DialTimeout, pool.ReadTimeout)
	}
}

func TestTLSFilesAreLoaded(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "redis")
	files := TLSConfig{Enabled: true, CAFile: certFile, CertFile: certFile, KeyFile: keyFile}

	got, err := files.config()
	if err != nil {
		t.Fatal(err)
	}

	if got.RootCAs == nil {
		t.Error("the root certificates are missing")
	}
	if got.GetClientCertificate == nil {
		t.Error("the client certificate is missing")
	}
}

func TestErrorAboutATLSFileNamesItsKey(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "redis")

	f := func(name string, files TLSConfig, wantPrefix string) {
		t.Helper()
		files.Enabled = true
		if _, err := files.config(); err == nil || !strings.HasPrefix(err.Error(), wantPrefix) {
			t.Errorf("%s: got the error %v, want %q", name, err, wantPrefix)
		}
	}

	f("missing", TLSConfig{CAFile: dir + "/missing.crt"}, "tls.ca_file: cannot read root certificates: ")
	f("a key instead", TLSConfig{CAFile: keyFile}, "tls.ca_file: must contain a PEM certificate")
	f("swapped", TLSConfig{CertFile: keyFile, KeyFile: certFile}, "tls.cert_file: cannot use the certificate in ")
}

// go-redis allocates as much as a reply announces, so one bad length could exhaust the memory. In a reply, "*" is
// followed by the length of an array, and "$" by that of a string. The limits are 2^20 elements and 8 MiB.
func TestTooLargeRepliesAreRejected(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		reply        string
		wantAccepted bool
	}{
		{"large numbers that are no lengths", "*2\r\n$5\r\n*9999\r\n:99999999999\r\n$-1\r\n+OK\r\n", true},
		{"an array of 2^20", "*1048576\r\n", true},
		{"one element more", "*1048577\r\n", false},
		{"a string of 8 MiB", "$8388608\r\n", true},
		{"one byte more", "$8388609\r\n", false},
		{"a length that overflows", "*1\r\n$99999999999999999999999999\r\n", false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var checker replyChecker

			isAccepted := true
			for i := 0; i < len(test.reply) && isAccepted; i++ { // a reply can arrive in any pieces
				isAccepted = checker.check([]byte{test.reply[i]})
			}

			if isAccepted != test.wantAccepted {
				t.Errorf("%q: accepted is %t, want %t", test.reply, isAccepted, test.wantAccepted)
			}
		})
	}
}

// Each step of connecting gets 100 ms by default. A distant Redis, for which timeout_ms was raised, needs more.
func TestLongTimeoutAlsoAppliesToConnecting(t *testing.T) {
	t.Parallel()
	config := DefaultConfig()
	config.Addrs = []string{"redis.test:6379"}
	config.TimeoutMS = 5000 // the dial must get at least these 5 s

	firstDeadline := make(chan time.Time, 1)
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		deadline, _ := ctx.Deadline()
		select {
		case firstDeadline <- deadline:
		default:
		}
		return nil, net.ErrClosed
	}

	// A new client begins to connect at once.
	start := time.Now()
	client, err := New(config, dial, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	if got := (<-firstDeadline).Sub(start); got < 5*time.Second {
		t.Errorf("connecting may take %s, want at least 5s", got)
	}
}

// Nodes of different releases must find each other's certificates and locks.
func TestNamesOfValuesAndLocks(t *testing.T) {
	t.Parallel()
	values := Values{Client: &Client{Prefix: "gateway:"}}

	if got, want := values.valueKey("a"), "gateway:value:a"; got != want {
		t.Errorf("the key of the value is %s, want %s", got, want)
	}
	if got, want := values.lockKey("a"), "gateway:lock:a"; got != want {
		t.Errorf("the key of the lock is %s, want %s", got, want)
	}
}
