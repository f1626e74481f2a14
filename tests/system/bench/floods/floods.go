//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const (
	floodConnections = 2000 // to all nodes together; each node allows 1,024 from one address
	streamsPerConn   = 100

	limitedRequest = "GET /limited HTTP/1.1\r\nHost: gateway\r\n\r\n"
)

// flood is one way to keep the nodes busy.
type flood struct {
	name        string
	connections int // open at the same time
	addresses   int // from 127.0.0.2 on
	usesTLS     bool
	newSender   func() sender
}

// sender floods one connection until it fails or has no further use. The flooder shares the cores with the nodes, so a
// sender replays prepared bytes and parses as little as it can.
type sender func(conn net.Conn) error

var floods = []flood{
	{
		name:      "no flood",
		newSender: func() sender { return nil },
	},
	{
		name:        "ordinary requests, refused by a rate",
		connections: floodConnections,
		addresses:   1,
		newSender:   func() sender { return http1Requests(limitedRequest, 1) },
	},
	{
		name:        "1,500 pipelined requests at a time",
		connections: floodConnections,
		addresses:   1,
		newSender:   func() sender { return http1Requests(limitedRequest, 1500) },
	},
	{
		name:        "100 HTTP/2 requests, then a new connection",
		connections: floodConnections,
		addresses:   1,
		newSender:   func() sender { return http2Requests("/limited") },
	},
	{
		name:        "bodies in chunks of one byte",
		connections: floodConnections,
		addresses:   1,
		newSender:   func() sender { return oneByteChunks("/upload") },
	},
	{
		name:        "bodies in chunks of one byte, refused by a rate",
		connections: floodConnections,
		addresses:   1,
		newSender:   func() sender { return oneByteChunks("/limited") },
	},
	{
		name:        "HTTP/2 frames of an unknown type",
		connections: floodConnections,
		addresses:   1,
		newSender:   unknownFrames,
	},
	{
		name:        "a ClientHello, again and again",
		connections: floodConnections,
		addresses:   1,
		usesTLS:     true,
		newSender:   clientHello,
	},
	{
		name:        "a ClientHello from four addresses",
		connections: floodConnections,
		addresses:   4,
		usesTLS:     true,
		newSender:   clientHello,
	},
	{
		// Streams count as connections, so the nodes would refuse the requests of many more connections.
		name:        "HTTP/2 streams for a large cached response, compressed",
		connections: floodConnections / streamsPerConn,
		addresses:   1,
		newSender:   func() sender { return http2Requests("/large") },
	},
}

// runFlooder is the child process. It floods until it is killed, or until the customer's last request has timed out.
func runFlooder(name string, nodes []string) error {
	index := slices.IndexFunc(floods, func(f flood) bool { return f.name == name })
	if index < 0 || len(nodes) == 0 {
		return fmt.Errorf("cannot send %q to %v: want the name of a flood and at least one node", name, nodes)
	}
	flood := floods[index]
	if *quick {
		flood.connections = min(flood.connections, len(nodes))
	}

	ctx, cancel := context.WithTimeout(context.Background(), headStart+*duration+customerTimeout)
	defer cancel()

	send := flood.newSender()
	var clients sync.WaitGroup
	for i := range flood.connections {
		source := net.IPv4(127, 0, 0, byte(2+i%flood.addresses))
		clients.Go(func() { keepSending(ctx, source, nodes[i%len(nodes)], send) })
	}
	clients.Wait()
	return nil
}

// keepSending floods a node over one connection after the other, until the deadline of ctx.
func keepSending(ctx context.Context, source net.IP, node string, send sender) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source}}
	deadline, _ := ctx.Deadline()

	for ctx.Err() == nil {
		conn, err := dialer.DialContext(ctx, "tcp", node)
		if err != nil {
			harness.Sleep(ctx, 10*time.Millisecond)
			continue
		}

		// Closing with a reset leaves no socket in TIME_WAIT, which would use up the ports of the address.
		_ = conn.(*net.TCPConn).SetLinger(0)
		_ = conn.SetDeadline(deadline)
		_ = send(conn) // a node may close the connection at any time
		conn.Close()
	}
}

// http1Requests sends count copies of a request at once, waits for their responses, and repeats that.
func http1Requests(request string, count int) sender {
	batch := bytes.Repeat([]byte(request), count)
	statusLine := []byte("HTTP/1.1 ")

	return func(conn net.Conn) error {
		responses := bufio.NewReader(conn)
		for {
			if _, err := conn.Write(batch); err != nil {
				return err
			}

			for received := 0; received < count; {
				line, err := responses.ReadSlice('\n')
				if err != nil {
					return err
				}
				if bytes.Contains(line, statusLine) { // it may follow a body that has no final newline
					received++
				}
			}
		}
	}
}

// oneByteChunks uploads bodies that are small enough for a node to buffer one from each connection.
func oneByteChunks(path string) sender {
	header := "POST " + path + " HTTP/1.1\r\nHost: gateway\r\nTransfer-Encoding: chunked\r\n\r\n"
	return http1Requests(header+strings.Repeat("1\r\nx\r\n", 30000)+"0\r\n\r\n", 1)
}

// http2Preface returns the first bytes of a client whose flow control windows never delay a response.
func http2Preface() []byte {
	const window = math.MaxInt32 / 2

	preface := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(preface, nil) // writes to a buffer cannot fail
	_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window})
	_ = framer.WriteWindowUpdate(0, window)
	return preface.Bytes()
}

// http2Requests opens streamsPerConn streams at once, and waits until all have ended.
func http2Requests(path string) sender {
	var headers bytes.Buffer
	encoder := hpack.NewEncoder(&headers)

	requests := bytes.NewBuffer(http2Preface())
	writer := http2.NewFramer(requests, nil) // writes to a buffer cannot fail
	for i := range uint32(streamsPerConn) {
		headers.Reset()
		_ = encoder.WriteField(hpack.HeaderField{Name: ":method", Value: "GET"})
		_ = encoder.WriteField(hpack.HeaderField{Name: ":scheme", Value: "http"})
		_ = encoder.WriteField(hpack.HeaderField{Name: ":authority", Value: "gateway"})
		_ = encoder.WriteField(hpack.HeaderField{Name: ":path", Value: path})
		_ = encoder.WriteField(hpack.HeaderField{Name: "accept-encoding", Value: "gzip"})
		_ = writer.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      2*i + 1,
			BlockFragment: headers.Bytes(),
			EndStream:     true,
			EndHeaders:    true,
		})
	}

	return func(conn net.Conn) error {
		if _, err := conn.Write(requests.Bytes()); err != nil {
			return err
		}

		reader := http2.NewFramer(nil, bufio.NewReader(conn))
		for ended := 0; ended < streamsPerConn; {
			frame, err := reader.ReadFrame()
			if err != nil {
				return err
			}

			// END_STREAM is the same bit in DATA and HEADERS frames. On stream 0, that bit means ACK.
			header := frame.Header()
			endsStream := header.StreamID != 0 && header.Flags.Has(http2.FlagDataEndStream)
			if endsStream || header.Type == http2.FrameRSTStream {
				ended++
			}
		}
		return nil
	}
}

// unknownFrames sends empty frames that a server must ignore (RFC 9113, section 5.5). It waits for the reply to a PING
// after each batch, because the socket buffers of all connections would otherwise take gigabytes.
func unknownFrames() sender {
	const unknownType = 0xfa
	preface := http2Preface()

	var batch bytes.Buffer
	writer := http2.NewFramer(&batch, nil) // writes to a buffer cannot fail
	for range 30000 {
		_ = writer.WriteRawFrame(unknownType, 0, 0, nil)
	}
	_ = writer.WritePing(false, [8]byte{})

	return func(conn net.Conn) error {
		if _, err := conn.Write(preface); err != nil {
			return err
		}

		reader := http2.NewFramer(nil, conn)
		for {
			if _, err := conn.Write(batch.Bytes()); err != nil {
				return err
			}

			for isPing := false; !isPing; {
				frame, err := reader.ReadFrame()
				if err != nil {
					return err
				}
				isPing = frame.Header().Type == http2.FramePing
			}
		}
	}
}

// clientHello replays a recorded ClientHello, and waits until the node has done the key exchange and replies.
func clientHello() sender {
	var recorder recordingConn
	_ = tls.Client(&recorder, &tls.Config{ServerName: "localhost"}).Handshake() // fails at its first read

	return func(conn net.Conn) error {
		if _, err := conn.Write(recorder.written); err != nil {
			return err
		}
		_, err := conn.Read(make([]byte, 1))
		return err
	}
}

// recordingConn keeps what is written to it, and has nothing to read.
type recordingConn struct {
	net.Conn // nil: a handshake calls no other method

	written []byte
}

func (c *recordingConn) Read([]byte) (int, error) { return 0, io.EOF }

func (c *recordingConn) Write(p []byte) (int, error) {
	c.written = append(c.written, p...)
	return len(p), nil
}
