package h2

import (
	"net"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// rawFrame is a frame that can violate the protocol.
type rawFrame struct {
	kind    frameType
	flags   uint8
	stream  uint32
	payload string
}

// Each client is in the middle of a request with a body, in stream 1.
func TestProtocolViolations(t *testing.T) {
	t.Parallel()
	ended := make(chan struct{})
	s := start(t, func(ctx *fasthttp.RequestCtx) {
		if ctx.Request.Header.IsPost() {
			_ = ctx.Request.Body()
			<-ended
		}
	})
	t.Cleanup(func() { close(ended) })
	line := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"}
	// want is what happens to stream 1, or to the connection. It is empty if nothing happens.
	f := func(what, want string, frames ...rawFrame) {
		t.Helper()
		t.Run(testutil.CaseName(what), func(t *testing.T) {
			t.Helper()
			c := dial(t, s)
			post := append([]string{":method", "POST"}, line[2:]...)
			headers := http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(post...), EndHeaders: true}
			c.must(c.WriteHeaders(headers))
			for _, frame := range frames {
				// The server may have closed the connection already.
				_ = c.WriteRawFrame(http2.FrameType(frame.kind), http2.Flags(frame.flags), frame.stream,
					[]byte(frame.payload))
			}
			stream := uint32(1)
			if want == "" { // the next request works
				stream = 101
				want = "200"
				c.must(c.request(stream, line...))
			}
			if got := c.result(stream); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	const (
		protocol    = "PROTOCOL_ERROR"
		frameSize   = "FRAME_SIZE_ERROR"
		flowControl = "FLOW_CONTROL_ERROR"

		end      = "GOAWAY " // of the connection
		tooLarge = "\x7f\xff\xff\xff"
	)
	f("an unknown frame", "", rawFrame{kind: 0x20, stream: 1, payload: "abc"})
	f("a frame of 16 KiB + 1", end+frameSize,
		rawFrame{kind: frameData, stream: 1, payload: strings.Repeat("a", maxFrame+1)})
	f("PUSH_PROMISE", end+protocol, rawFrame{kind: framePushPromise, stream: 1, payload: "\x00\x00\x00\x02"})

	f("SETTINGS in a stream", end+protocol, rawFrame{kind: frameSettings, stream: 1})
	f("SETTINGS of 3 bytes", end+frameSize, rawFrame{kind: frameSettings, payload: "abc"})
	f("100 settings", "", rawFrame{kind: frameSettings, payload: strings.Repeat("\x00\x02\x00\x00\x00\x00", 100)})
	f("101 settings", end+"ENHANCE_YOUR_CALM",
		rawFrame{kind: frameSettings, payload: strings.Repeat("\x00\x02\x00\x00\x00\x00", 101)})
	f("an acknowledgement with settings", end+frameSize,
		rawFrame{kind: frameSettings, flags: flagAck, payload: "\x00\x02\x00\x00\x00\x00"})
	f("an acknowledgement", "", rawFrame{kind: frameSettings, flags: flagAck})
	f("ENABLE_PUSH of 2", end+protocol, rawFrame{kind: frameSettings, payload: "\x00\x02\x00\x00\x00\x02"})
	f("a window of 4 GiB", end+flowControl, rawFrame{kind: frameSettings, payload: "\x00\x04\xff\xff\xff\xff"})
	f("a window that becomes too large", end+flowControl,
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: "\x00\x00\x00\x01"},
		rawFrame{kind: frameSettings, payload: "\x00\x04" + tooLarge})
	f("frames of 1 byte", end+protocol, rawFrame{kind: frameSettings, payload: "\x00\x05\x00\x00\x00\x01"})

	f("PING in a stream", end+protocol, rawFrame{kind: framePing, stream: 1, payload: "12345678"})
	f("PING of 3 bytes", end+frameSize, rawFrame{kind: framePing, payload: "abc"})
	f("the answer to a PING", "", rawFrame{kind: framePing, flags: flagAck, payload: "12345678"})
	f("GOAWAY in a stream", end+protocol, rawFrame{kind: frameGoAway, stream: 1, payload: "12345678"})
	f("GOAWAY of 3 bytes", end+frameSize, rawFrame{kind: frameGoAway, payload: "abc"})
	f("GOAWAY", "", rawFrame{kind: frameGoAway, payload: "\x00\x00\x00\x00\x00\x00\x00\x00"})

	f("WINDOW_UPDATE of 3 bytes", end+frameSize, rawFrame{kind: frameWindowUpdate, payload: "abc"})
	f("WINDOW_UPDATE by 0", end+protocol, rawFrame{kind: frameWindowUpdate, payload: "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB", end+flowControl, rawFrame{kind: frameWindowUpdate, payload: tooLarge})
	f("WINDOW_UPDATE of an unused stream", end+protocol,
		rawFrame{kind: frameWindowUpdate, stream: 5, payload: "\x00\x00\x00\x01"})
	f("WINDOW_UPDATE by 0 of a stream", protocol,
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB of a stream", flowControl,
		rawFrame{kind: frameWindowUpdate, stream: 1, payload: tooLarge})

	f("PRIORITY without a stream", end+protocol, rawFrame{kind: framePriority, payload: "\x00\x00\x00\x03\x10"})
	f("PRIORITY of 3 bytes", frameSize, rawFrame{kind: framePriority, stream: 1, payload: "abc"})
	f("PRIORITY over itself", protocol, rawFrame{kind: framePriority, stream: 1, payload: "\x00\x00\x00\x01\x10"})
	f("PRIORITY", "", rawFrame{kind: framePriority, stream: 1, payload: "\x00\x00\x00\x03\x10"})

	f("RST_STREAM of 3 bytes", end+frameSize, rawFrame{kind: frameReset, stream: 1, payload: "abc"})
	f("RST_STREAM of an unused stream", end+protocol,
		rawFrame{kind: frameReset, stream: 5, payload: "\x00\x00\x00\x08"})

	f("DATA in an unused stream", end+protocol, rawFrame{kind: frameData, stream: 5, payload: "abc"})
	f("DATA after the end", "STREAM_CLOSED",
		rawFrame{kind: frameData, flags: flagEndStream, stream: 1, payload: "abc"},
		rawFrame{kind: frameData, stream: 1, payload: "abc"})
	f("more padding than DATA", end+protocol,
		rawFrame{kind: frameData, flags: flagPadded, stream: 1, payload: "\x09abc"})

	const trailers = "\x10\x03x-a\x01b"
	f("trailers", "", rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: 1, payload: trailers})
	f("trailers that end nothing", end+protocol,
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 1, payload: trailers})
	f("trailers after the end", end+"STREAM_CLOSED",
		rawFrame{kind: frameData, flags: flagEndStream, stream: 1},
		rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: 1, payload: trailers})
	f("HEADERS in an even stream", end+protocol, rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 2})
	f("HEADERS that is too short for its priority", end+frameSize,
		rawFrame{kind: frameHeaders, flags: flagPriority, stream: 3, payload: "ab"})
	f("HEADERS that depends on itself", end+protocol,
		rawFrame{kind: frameHeaders, flags: flagPriority, stream: 3, payload: "\x00\x00\x00\x03\x10"})
	f("more padding than HEADERS", end+protocol,
		rawFrame{kind: frameHeaders, flags: flagPadded, stream: 3, payload: "\x09"})
	f("CONTINUATION without HEADERS", end+protocol, rawFrame{kind: frameContinuation, flags: flagEndHeaders, stream: 1})
	f("PING between HEADERS and CONTINUATION", end+protocol,
		rawFrame{kind: frameHeaders, stream: 3, payload: "\x82"},
		rawFrame{kind: framePing, payload: "12345678"})
	f("an unknown field", end+"COMPRESSION_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 3, payload: "\xff\xff\x03"})
	f("half a field", end+"COMPRESSION_ERROR",
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 3, payload: "\x40\x05ab"})
	large := []rawFrame{{kind: frameHeaders, stream: 3, payload: "\x82"}}
	for range maxHeaderBlock/maxFrame + 1 {
		large = append(large, rawFrame{kind: frameContinuation, stream: 3, payload: strings.Repeat("\x82", maxFrame)})
	}
	f("a header block without end", end+"ENHANCE_YOUR_CALM", large...)
}

func TestInvalidStartOfConnection(t *testing.T) {
	t.Parallel()
	s := start(t, echo)
	for name, text := range map[string]string{
		"HTTP1":                "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
		"PING before SETTINGS": Preface + string(appendFrameHeader(nil, 8, framePing, 0, 0)) + "12345678",
	} {
		t.Run(name, func(t *testing.T) {
			conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Write([]byte(text)); err != nil {
				t.Fatal(err)
			}
			c := &rawConn{t: t, Conn: conn, Framer: http2.NewFramer(conn, conn)}
			if got := c.result(1); got != "GOAWAY PROTOCOL_ERROR" {
				t.Errorf("%q: got %s, want GOAWAY PROTOCOL_ERROR", text, got)
			}
		})
	}
}
