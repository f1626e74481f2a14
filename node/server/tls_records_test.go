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

// writeCounter counts the writes to a socket, each of which would be a system call.
type writeCounter struct {
	net.Conn
	writes int
}

func (c *writeCounter) Write(b []byte) (int, error) {
	c.writes++
	return c.Conn.Write(b)
}

// tlsPipe is a TLS connection after its handshake, in virtual time.
type tlsPipe struct {
	server *Conn         // with a write timeout of a second
	socket *writeCounter // below the server's TLS
	client *tls.Conn
}

// forEachCipher runs a test with ciphers that add different amounts to a record.
func forEachCipher(t *testing.T, test func(*testing.T, tlsPipe)) {
	certificate := testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, t.TempDir(), "localhost")))
	versionOf := map[uint16]uint16{
		tls.TLS_AES_128_GCM_SHA256:                        tls.VersionTLS13,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256: tls.VersionTLS12,
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA:          tls.VersionTLS12,
	}
	for cipher, version := range versionOf {
		config := &tls.Config{
			Certificates:       []tls.Certificate{certificate},
			InsecureSkipVerify: true,
			MaxVersion:         version,
			CipherSuites:       []uint16{cipher},
		}
		t.Run(tls.CipherSuiteName(cipher), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, connectWithTLS(t, config)) })
		})
	}
}

// connectWithTLS uses one configuration for both ends.
func connectWithTLS(t *testing.T, config *tls.Config) tlsPipe {
	t.Helper()
	near, far := net.Pipe()
	t.Cleanup(func() { _ = near.Close() })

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
	return tlsPipe{server: conn, socket: socket, client: client}
}

// crypto/tls makes a system call for each record of 16 KiB. The server collects the records of a write in batches.
func TestTLSRecordsAreSentTogether(t *testing.T) {
	t.Parallel()
	forEachCipher(t, func(t *testing.T, pipe tlsPipe) {
		// A batch holds up to 96 KiB (maxRecordBatch), which is five full records with their overhead.
		steps := []struct{ size, wantMaxWrites int }{
			{size: 1, wantMaxWrites: 1},
			{size: 5000, wantMaxWrites: 1},
			{size: 1 << 20, wantMaxWrites: 15},   // 64 records make 13 batches; the rest is slack
			{size: 16<<10 + 1, wantMaxWrites: 2}, // with CBC's larger overhead, the first record seems to be the last
			{size: 64 << 10, wantMaxWrites: 1},   // four records
			{size: 1, wantMaxWrites: 1},          // a small write is not held back after a batch either
		}
		for _, step := range steps {
			sent := make([]byte, step.size)
			got := make([]byte, step.size)
			rand.Read(sent)
			pipe.socket.writes = 0

			go io.ReadFull(pipe.client, got)
			_, err := pipe.server.Write(sent)
			synctest.Wait()

			if err != nil || !bytes.Equal(got, sent) {
				t.Errorf("%d bytes have not arrived unchanged; the error is %v", step.size, err)
			}
			if pipe.socket.writes > step.wantMaxWrites {
				t.Errorf("%d bytes took %d writes, want at most %d", step.size, pipe.socket.writes, step.wantMaxWrites)
			}
		}
	})
}

// If a batch of records is lost, the client cannot decrypt what follows.
func TestTLSConnectionEndsWithALostBatch(t *testing.T) {
	t.Parallel()
	forEachCipher(t, func(t *testing.T, pipe tlsPipe) {
		if _, err := pipe.server.Write(make([]byte, 64<<10)); !isTimeout(err) { // several records, in one batch
			t.Errorf("a client that does not read: got %v, want a timeout", err)
		}

		// Now the client reads, but it is too late.
		go io.Copy(io.Discard, pipe.client.NetConn())
		if _, err := pipe.server.Write([]byte("x")); err == nil {
			t.Error("the connection continues although records are missing")
		}

		// A failed write announces bytes that never come. The alert of Close must not wait for them in a batch.
		pipe.server.Write(make([]byte, 64<<10))
		pipe.server.Conn.Close()
		if pipe.server.records.batch != nil {
			t.Error("the closed connection keeps a buffer")
		}
	})
}
