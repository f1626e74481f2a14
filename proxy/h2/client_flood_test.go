package h2

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2/hpack"
)

// wireFrame returns a frame as it is sent.
func wireFrame(kind frameType, flags uint8, stream uint32, payload string) string {
	return string(appendFrameHeader(nil, len(payload), kind, flags, stream)) + payload
}

// wireResponse returns the frames of a response header for stream 1. fields has names and values in turn.
func wireResponse(status string, fields ...string) string {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	_ = encoder.WriteField(hpack.HeaderField{Name: ":status", Value: status})
	for i := 0; i < len(fields); i += 2 {
		_ = encoder.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
	}

	frames := wireFrame(frameHeaders, 0, 1, "")
	for block.Len() > 0 {
		frames += wireFrame(frameContinuation, 0, 1, string(block.Next(maxFrame)))
	}
	return frames + wireFrame(frameContinuation, flagEndHeaders, 1, "")
}

// openOnPipe sends a request on a new connection. It returns the server's end of the connection, which has read the
// request and sent its SETTINGS. Call it in a synctest bubble.
func openOnPipe(t *testing.T, limits Limits, req *fasthttp.Request) (*ClientStream, net.Conn) {
	t.Helper()
	_, s, server := connectOnPipe(t, limits, req)
	return s, server
}

// connectOnPipe is like [openOnPipe], and also returns the client.
func connectOnPipe(t *testing.T, limits Limits, req *fasthttp.Request) (*Client, *ClientStream, net.Conn) {
	t.Helper()
	here, server := net.Pipe()
	t.Cleanup(func() { _ = server.Close() })

	go func() { _, _ = server.Read(make([]byte, maxFrame)) }()
	client := NewClient(here, limits)
	s := client.Open(req, "http", time.Minute)
	_, _ = io.WriteString(server, wireFrame(frameSettings, 0, 0, ""))
	return client, s, server
}

// sendRepeatedly writes frames count times, each after the client has handled the previous ones. It returns the error
// if the client closes the connection.
func sendRepeatedly(server net.Conn, frames string, count int) error {
	for range count {
		if _, err := io.WriteString(server, frames); err != nil {
			return err
		}
		synctest.Wait()
	}
	return nil
}

func TestClientEndsFloods(t *testing.T) {
	t.Parallel()
	ping := wireFrame(framePing, 0, 0, "12345678")

	tests := []struct {
		name        string
		frame       string
		hundreds    int // how many hundred times the server sends the frame before its response
		serverReads bool

		wantErr string // empty if the response must arrive
	}{
		{name: "PINGs whose answers are not read", frame: ping, hundreds: 50, wantErr: "not reading"},
		{name: "many PINGs", frame: ping, hundreds: 50, serverReads: true},
		{name: "a few PINGs while the server is busy", frame: ping, hundreds: 1},
		{name: "a flood of PINGs", frame: ping, hundreds: 2500, serverReads: true, wantErr: "flood"},
		{name: "a flood that is not read", frame: wireFrame(frameSettings, 0, 0, ""), hundreds: 5, wantErr: "flood"},
		{
			name:        "a flood of SETTINGS",
			frame:       wireFrame(frameSettings, 0, 0, ""),
			hundreds:    5,
			serverReads: true,
			wantErr:     "flood",
		},
		{
			name:        "a flood of empty DATA",
			frame:       wireFrame(frameData, 0, 1, ""),
			hundreds:    2500,
			serverReads: true,
			wantErr:     "flood",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, server := openOnPipe(t, testLimits, newRequest("GET", "/", ""))
				defer s.Close()
				if test.serverReads {
					go func() { _, _ = io.Copy(io.Discard, server) }()
				}
				began := time.Now()

				_ = sendRepeatedly(server, strings.Repeat(test.frame, 100), test.hundreds)
				_, _ = io.WriteString(server, wireResponse("200"))
				err := s.ReadNextHeader(new(fasthttp.ResponseHeader))

				if (err == nil) != (test.wantErr == "") || (err != nil && !strings.Contains(err.Error(), test.wantErr)) {
					t.Errorf("got %v, want the error %q", err, test.wantErr)
				}
				if took := time.Since(began); took > time.Second {
					t.Errorf("the connection stayed open for %s, want at most 1s", took)
				}
			})
		})
	}
}

// gRPC servers answer the parts of an upload with PINGs, to measure the bandwidth.
func TestClientAllowsPingsDuringAnUpload(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		body, upload := io.Pipe()
		defer upload.Close()
		req := newRequest("POST", "/", "")
		req.SetBodyStream(body, -1)
		s, server := openOnPipe(t, testLimits, req)
		defer s.Close()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		go func() { _ = s.SendBody(body, time.Minute) }()
		pings := strings.Repeat(wireFrame(framePing, 0, 0, "12345678"), 100)

		for part := range 3 {
			_, _ = io.WriteString(upload, "a part")
			if err := sendRepeatedly(server, pings, 1000); err != nil {
				t.Fatalf("the connection was closed after part %d: %v", part, err)
			}
		}
	})
}

// No limit counts a connection without requests, so a server must not be able to keep it open.
func TestIdleClientConnectionEndsInTheMiddleOfAFrame(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.IdleTimeout = 1500 * time.Millisecond
		s, server := openOnPipe(t, limits, newRequest("GET", "/", ""))
		go func() { _, _ = io.Copy(io.Discard, server) }()
		_, _ = io.WriteString(server, wireFrame(frameHeaders, 0, 1, ""))
		synctest.Wait()
		s.Close()

		var err error
		for i := 0; i < 3 && err == nil; i++ {
			time.Sleep(time.Second)
			_, err = io.WriteString(server, wireFrame(frameContinuation, 0, 1, ""))
		}

		if err == nil {
			t.Errorf("the connection is open after 3s, want it closed after %s", limits.IdleTimeout)
		}
	})
}

// 1xx responses queue up while the gateway's client does not read.
func TestClientDropsLargeInterimResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.MaxHeaderBytes = 256 << 10
		s, server := openOnPipe(t, limits, newRequest("GET", "/", ""))
		defer s.Close()

		_, _ = io.WriteString(server, wireResponse("103", "link", strings.Repeat("a", 200_000)))
		_, _ = io.WriteString(server, wireResponse("103", "link", "</style.css>"))
		var h fasthttp.ResponseHeader
		err := s.ReadNextHeader(&h)

		if got := string(h.Peek("Link")); err != nil || got != "</style.css>" {
			t.Errorf("got the link %.20q and %v, want only the small response", got, err)
		}
	})
}

// A request can end before its header is sent, and nothing would count the headers that pile up.
func TestClientQueuesFewHeadersForAServerThatDoesNotRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, first, server := connectOnPipe(t, testLimits, newRequest("GET", "/", ""))
		defer first.Close()
		synctest.Wait() // the client now waits for the server to read the answer to its SETTINGS

		// The server answers each request without reading it.
		const requestBytes = 15_000
		queued := 0
		for stream := uint32(3); queued < 10<<20; stream += 2 {
			s := client.Open(newRequest("GET", "/"+strings.Repeat("~", requestBytes), ""), "http", time.Minute)
			if s == nil {
				break
			}
			queued += requestBytes

			_, _ = io.WriteString(server, wireFrame(frameHeaders, flagEndHeaders|flagEndStream, stream, "\x89")) // a 204
			synctest.Wait()
			s.Close()
		}

		if queued < 100<<10 || queued > 300<<10 {
			t.Errorf("the connection has taken %d bytes of headers, want about 256 KiB", queued)
		}
		if !client.HasEnded() {
			t.Error("the connection will not close after its last stream")
		}
	})
}

// No limit counts an idle connection, so it must not keep the memory of a huge header.
func TestClientKeepsNoHugeHeader(t *testing.T) {
	t.Parallel()
	tests := []struct {
		valueBytes int
		wantReuse  bool
	}{
		{valueBytes: 30_000, wantReuse: true},
		{valueBytes: 60_000, wantReuse: false},
	}

	for _, test := range tests {
		synctest.Test(t, func(t *testing.T) {
			limits := testLimits
			limits.MaxHeaderBytes = 256 << 10
			client, s, server := connectOnPipe(t, limits, newRequest("GET", "/", ""))
			go func() { _, _ = io.Copy(io.Discard, server) }()

			_, _ = io.WriteString(server, wireResponse("200", "x-tags", strings.Repeat("~", test.valueBytes)))
			if err := s.ReadNextHeader(new(fasthttp.ResponseHeader)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if client.HasEnded() || client.fields.list != nil {
				t.Errorf("%d bytes: the connection keeps the fields, or is not shared while in use", test.valueBytes)
			}

			s.Close()
			synctest.Wait()
			if reuse := !client.HasEnded(); reuse != test.wantReuse {
				t.Errorf("%d bytes: the idle connection is kept: %t, want %t", test.valueBytes, reuse, test.wantReuse)
			}
		})
	}
}
