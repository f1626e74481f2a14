package server

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

type writeCounter struct {
	net.Conn
	writes int
}

func (c *writeCounter) Write(b []byte) (int, error) {
	c.writes++
	return c.Conn.Write(b)
}

// Whatever a cipher adds to a record, a write arrives completely, with few system calls.
func TestTLSRecordsAreSentTogether(t *testing.T) {
	t.Parallel()
	cert, err := tls.LoadX509KeyPair(testutil.WriteCertificate(t, t.TempDir(), "localhost"))
	if err != nil {
		t.Fatal(err)
	}

	f := func(version, cipher uint16) {
		t.Helper()
		t.Run(testutil.CaseName(version, cipher), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				defer near.Close()

				config := &tls.Config{
					Certificates:       []tls.Certificate{cert},
					InsecureSkipVerify: true,
					MaxVersion:         version,
					CipherSuites:       []uint16{cipher},
				}
				socket := &writeCounter{Conn: near}
				records := &recordBatcher{Conn: socket}
				server := tls.Server(records, config)
				client := tls.Client(far, config)

				go client.Handshake()
				if err := server.Handshake(); err != nil {
					t.Fatal(err)
				}

				conn := &Conn{
					Conn:    server,
					records: records,
					timed:   timedSocket{Conn: records, openedAt: time.Now(), timeout: time.Second},
				}
				for _, c := range []struct{ size, mostWrites int }{
					{size: 1, mostWrites: 1},
					{size: 5000, mostWrites: 1},
					{size: 1 << 20, mostWrites: 15},
					{size: 16<<10 + 1, mostWrites: 2},
					{size: 64 << 10, mostWrites: 1},
					{size: 1, mostWrites: 1},
				} {
					sent := make([]byte, c.size)
					got := make([]byte, c.size)
					rand.Read(sent)
					socket.writes = 0

					go io.ReadFull(client, got)
					_, err := conn.Write(sent)
					synctest.Wait()
					if err != nil || !bytes.Equal(got, sent) || socket.writes > c.mostWrites {
						t.Errorf("%s, %d bytes: %d writes, complete: %t, error: %v",
							tls.CipherSuiteName(cipher), c.size, socket.writes, bytes.Equal(got, sent), err)
					}
				}

				if _, err := conn.Write(make([]byte, 64<<10)); !isTimeout(err) {
					t.Errorf("a client that does not read: got %v, want a timeout", err)
				}

				go io.Copy(io.Discard, far)
				if _, err := conn.Write([]byte("x")); err == nil {
					t.Error("the connection continues although records are missing")
				}

				conn.Write(make([]byte, 64<<10))
				server.Close()
				if records.batch != nil {
					t.Error("the closed connection keeps a buffer")
				}
			})
		})
	}

	f(tls.VersionTLS13, tls.TLS_AES_128_GCM_SHA256)
	f(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256)
	f(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA)
}
