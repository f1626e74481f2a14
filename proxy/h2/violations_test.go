package h2

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Each client is in the middle of a request with a body, in stream 1, when it sends the frames. RFC 9113 says whether
// they end the connection with a GOAWAY, reset that stream, or are harmless.
func TestProtocolViolationsGetTheErrorOfTheRFC(t *testing.T) {
	t.Parallel()
	testEnded := make(chan struct{})
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		if ctx.Request.Header.IsPost() { // keep stream 1 open
			_ = ctx.Request.Body()
			<-testEnded
		}
	}))
	t.Cleanup(func() { close(testEnded) })

	const harmless = "the next request works"
	f := func(name, want string, frames ...rawFrame) {
		t.Helper()
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			conn := dial(t, addr)
			conn.beginPost(1, "/")

			for _, frame := range frames {
				_, _ = io.WriteString(conn, wire(frame)) // the server may have closed the connection already
			}

			if want == harmless {
				conn.expectUsable(101) // a stream that no case uses
			} else {
				conn.expect(1, want)
			}
		})
	}

	// Parts of payloads. A setting is an ID of two bytes and a value of four.
	const (
		noPush          = "\x00\x02\x00\x00\x00\x00" // ENABLE_PUSH = 0
		initialWindowID = "\x00\x04"
		maxFrameSizeID  = "\x00\x05"
		twoGiB          = "\x7f\xff\xff\xff" // the largest window
	)

	f("an unknown frame", harmless, rawFrame{kind: 0x20, stream: 1, payload: "abc"})
	f("a frame of 16 KiB + 1", "GOAWAY FRAME_SIZE_ERROR",
		rawFrame{kind: frameData, stream: 1, payload: strings.Repeat("a", maxFrame+1)})
	f("PUSH_PROMISE", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: framePushPromise, stream: 1, payload: "\x00\x00\x00\x02"})

	f("SETTINGS in a stream", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: frameSettings, stream: 1})
	f("SETTINGS of 3 bytes", "GOAWAY FRAME_SIZE_ERROR", rawFrame{kind: frameSettings, payload: "abc"})
	f("100 settings", harmless, rawFrame{kind: frameSettings, payload: strings.Repeat(noPush, 100)}) // maxSettings
	f("101 settings", "GOAWAY ENHANCE_YOUR_CALM",
		rawFrame{kind: frameSettings, payload: strings.Repeat(noPush, 101)})
	f("an acknowledgement with settings", "GOAWAY FRAME_SIZE_ERROR",
		rawFrame{kind: frameSettings, flags: flagAck, payload: noPush})
	f("an acknowledgement", harmless, rawFrame{kind: frameSettings, flags: flagAck})
	f("ENABLE_PUSH of 2", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: frameSettings, payload: "\x00\x02\x00\x00\x00\x02"})
	f("a window of 4 GiB", "GOAWAY FLOW_CONTROL_ERROR",
		rawFrame{kind: frameSettings, payload: initialWindowID + "\xff\xff\xff\xff"})
	// The new initial window is the largest one, and stream 1 has already been granted one byte more.
	f("a window that becomes too large", "GOAWAY FLOW_CONTROL_ERROR",
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: "\x00\x00\x00\x01"},
		rawFrame{kind: frameSettings, payload: initialWindowID + twoGiB})
	// MAX_FRAME_SIZE must be at least 16 KiB.
	f("frames of 1 byte", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameSettings, payload: maxFrameSizeID + "\x00\x00\x00\x01"})

	f("PING in a stream", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: framePing, stream: 1, payload: "12345678"})
	f("PING of 3 bytes", "GOAWAY FRAME_SIZE_ERROR", rawFrame{kind: framePing, payload: "abc"})
	f("the answer to a PING", harmless, rawFrame{kind: framePing, flags: flagAck, payload: "12345678"})
	f("GOAWAY in a stream", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: frameGoAway, stream: 1, payload: "12345678"})
	f("GOAWAY of 3 bytes", "GOAWAY FRAME_SIZE_ERROR", rawFrame{kind: frameGoAway, payload: "abc"})
	f("GOAWAY", harmless, rawFrame{kind: frameGoAway, payload: "\x00\x00\x00\x00\x00\x00\x00\x00"})

	f("WINDOW_UPDATE of 3 bytes", "GOAWAY FRAME_SIZE_ERROR", rawFrame{kind: frameWindowUpdate, payload: "abc"})
	f("WINDOW_UPDATE by 0", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: frameWindowUpdate, payload: "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB", "GOAWAY FLOW_CONTROL_ERROR", rawFrame{kind: frameWindowUpdate, payload: twoGiB})
	f("WINDOW_UPDATE of an unused stream", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameWindowUpdate, stream: 5, payload: "\x00\x00\x00\x01"})
	f("WINDOW_UPDATE by 0 of a stream", "PROTOCOL_ERROR",
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB of a stream", "FLOW_CONTROL_ERROR",
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: twoGiB})

	// A priority is the stream to depend on, in four bytes, and a weight.
	f("PRIORITY without a stream", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: framePriority, payload: "\x00\x00\x00\x03\x10"})
	f("PRIORITY of 3 bytes", "FRAME_SIZE_ERROR", rawFrame{kind: framePriority, stream: 1, payload: "abc"})
	f("PRIORITY over itself", "PROTOCOL_ERROR",
		rawFrame{kind: framePriority, stream: 1, payload: "\x00\x00\x00\x01\x10"})
	f("PRIORITY", harmless, rawFrame{kind: framePriority, stream: 1, payload: "\x00\x00\x00\x03\x10"})

	f("RST_STREAM of 3 bytes", "GOAWAY FRAME_SIZE_ERROR", rawFrame{kind: frameReset, stream: 1, payload: "abc"})
	f("RST_STREAM of an unused stream", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameReset, stream: 5, payload: "\x00\x00\x00\x08"})

	f("DATA in an unused stream", "GOAWAY PROTOCOL_ERROR", rawFrame{kind: frameData, stream: 5, payload: "abc"})
	f("DATA after the end", "STREAM_CLOSED",
		rawFrame{kind: frameData, flags: flagEndStream, stream: 1, payload: "abc"},
		rawFrame{kind: frameData, stream: 1, payload: "abc"})
	// The first byte of a padded frame is the length of its padding.
	f("more padding than DATA", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameData, flags: flagPadded, stream: 1, payload: "\x09abc"})

	const trailers = "\x10\x03x-a\x01b" // x-a: b
	f("trailers", harmless,
		rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: 1, payload: trailers})
	f("trailers that end nothing", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 1, payload: trailers})
	f("trailers after the end", "GOAWAY STREAM_CLOSED",
		rawFrame{kind: frameData, flags: flagEndStream, stream: 1},
		rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: 1, payload: trailers})
	f("HEADERS in an even stream", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 2})
	f("HEADERS that is too short for its priority", "GOAWAY FRAME_SIZE_ERROR",
		rawFrame{kind: frameHeaders, flags: flagPriority, stream: 3, payload: "ab"})
	f("HEADERS that depends on itself", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameHeaders, flags: flagPriority, stream: 3, payload: "\x00\x00\x00\x03\x10"})
	f("more padding than HEADERS", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameHeaders, flags: flagPadded, stream: 3, payload: "\x09"})
	f("CONTINUATION without HEADERS", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameContinuation, flags: flagEndHeaders, stream: 1})
	f("PING between HEADERS and CONTINUATION", "GOAWAY PROTOCOL_ERROR",
		rawFrame{kind: frameHeaders, stream: 3, payload: "\x82"},
		rawFrame{kind: framePing, payload: "12345678"})
	// In HPACK, the first is an index far beyond the table, and the second a name of five bytes that ends after two.
	f("an unknown field", "GOAWAY COMPRESSION_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 3, payload: "\xff\xff\x03"})
	f("half a field", "GOAWAY COMPRESSION_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 3, payload: "\x40\x05ab"})

	// The block exceeds maxHeaderBlock, which is 64 KiB. The byte 0x82 is ":method: GET".
	large := []rawFrame{{kind: frameHeaders, stream: 3, payload: "\x82"}}
	for range maxHeaderBlock/maxFrame + 1 {
		large = append(large, rawFrame{kind: frameContinuation, stream: 3, payload: strings.Repeat("\x82", maxFrame)})
	}
	f("a header block without end", "GOAWAY ENHANCE_YOUR_CALM", large...)
}

func TestConnectionMustBeginWithThePrefaceAndSettings(t *testing.T) {
	t.Parallel()
	addr := listen(t, newServer(respondOK))
	f := func(name, sent string) {
		t.Run(name, func(t *testing.T) {
			socket, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer socket.Close()
			conn := &rawConn{t: t, Conn: socket, Framer: http2.NewFramer(socket, socket)}

			_, err = io.WriteString(socket, sent)
			conn.must(err)

			conn.expect(1, "GOAWAY PROTOCOL_ERROR")
		})
	}

	f("HTTP1", "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	f("PING before SETTINGS", Preface+wire(rawFrame{kind: framePing, payload: "12345678"}))
}
