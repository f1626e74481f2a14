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
	// want is what happens to stream 1, or to the connection. Empty: nothing.
	f := func(what, want string, frames ...rawFrame) {
		t.Helper()
		t.Run(testutil.CaseName(what), func(t *testing.T) {
			t.Helper()
			c := dial(t, s)
			post := append([]string{":method", "POST"}, line[2:]...)
			c.must(c.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(post...), EndHeaders: true}))
			for _, frame := range frames {
				// The server may have closed the connection already.
				_ = c.WriteRawFrame(http2.FrameType(frame.kind), http2.Flags(frame.flags), frame.stream, []byte(frame.payload))
			}
			stream := uint32(1)
			if want == "" { // the next request works
				stream, want = 101, "200"
				c.must(c.request(stream, line...))
			}
			if got := c.result(stream); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	const (
		protocol, frameSize, flowControl = "PROTOCOL_ERROR", "FRAME_SIZE_ERROR", "FLOW_CONTROL_ERROR"

		end      = "GOAWAY " // of the connection
		tooLarge = "\x7f\xff\xff\xff"
	)
	f("an unknown frame", "", rawFrame{0x20, 0, 1, "abc"})
	f("a frame of 16 KiB + 1", end+frameSize, rawFrame{frameData, 0, 1, strings.Repeat("a", maxFrame+1)})
	f("PUSH_PROMISE", end+protocol, rawFrame{framePushPromise, 0, 1, "\x00\x00\x00\x02"})

	f("SETTINGS in a stream", end+protocol, rawFrame{frameSettings, 0, 1, ""})
	f("SETTINGS of 3 bytes", end+frameSize, rawFrame{frameSettings, 0, 0, "abc"})
	f("100 settings", "", rawFrame{frameSettings, 0, 0, strings.Repeat("\x00\x02\x00\x00\x00\x00", 100)})
	f("101 settings", end+"ENHANCE_YOUR_CALM",
		rawFrame{frameSettings, 0, 0, strings.Repeat("\x00\x02\x00\x00\x00\x00", 101)})
	f("an acknowledgement with settings", end+frameSize, rawFrame{frameSettings, flagAck, 0, "\x00\x02\x00\x00\x00\x00"})
	f("an acknowledgement", "", rawFrame{frameSettings, flagAck, 0, ""})
	f("ENABLE_PUSH of 2", end+protocol, rawFrame{frameSettings, 0, 0, "\x00\x02\x00\x00\x00\x02"})
	f("a window of 4 GiB", end+flowControl, rawFrame{frameSettings, 0, 0, "\x00\x04\xff\xff\xff\xff"})
	f("a window that becomes too large", end+flowControl,
		rawFrame{frameWindowUpdate, 0, 1, "\x00\x00\x00\x01"}, rawFrame{frameSettings, 0, 0, "\x00\x04" + tooLarge})
	f("frames of 1 byte", end+protocol, rawFrame{frameSettings, 0, 0, "\x00\x05\x00\x00\x00\x01"})

	f("PING in a stream", end+protocol, rawFrame{framePing, 0, 1, "12345678"})
	f("PING of 3 bytes", end+frameSize, rawFrame{framePing, 0, 0, "abc"})
	f("the answer to a PING", "", rawFrame{framePing, flagAck, 0, "12345678"})
	f("GOAWAY in a stream", end+protocol, rawFrame{frameGoAway, 0, 1, "12345678"})
	f("GOAWAY of 3 bytes", end+frameSize, rawFrame{frameGoAway, 0, 0, "abc"})
	f("GOAWAY", "", rawFrame{frameGoAway, 0, 0, "\x00\x00\x00\x00\x00\x00\x00\x00"})

	f("WINDOW_UPDATE of 3 bytes", end+frameSize, rawFrame{frameWindowUpdate, 0, 0, "abc"})
	f("WINDOW_UPDATE by 0", end+protocol, rawFrame{frameWindowUpdate, 0, 0, "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB", end+flowControl, rawFrame{frameWindowUpdate, 0, 0, tooLarge})
	f("WINDOW_UPDATE of an unused stream", end+protocol, rawFrame{frameWindowUpdate, 0, 5, "\x00\x00\x00\x01"})
	f("WINDOW_UPDATE by 0 of a stream", protocol, rawFrame{frameWindowUpdate, 0, 1, "\x00\x00\x00\x00"})
	f("WINDOW_UPDATE by 2 GiB of a stream", flowControl, rawFrame{frameWindowUpdate, 0, 1, tooLarge})

	f("PRIORITY without a stream", end+protocol, rawFrame{framePriority, 0, 0, "\x00\x00\x00\x03\x10"})
	f("PRIORITY of 3 bytes", frameSize, rawFrame{framePriority, 0, 1, "abc"})
	f("PRIORITY over itself", protocol, rawFrame{framePriority, 0, 1, "\x00\x00\x00\x01\x10"})
	f("PRIORITY", "", rawFrame{framePriority, 0, 1, "\x00\x00\x00\x03\x10"})

	f("RST_STREAM of 3 bytes", end+frameSize, rawFrame{frameReset, 0, 1, "abc"})
	f("RST_STREAM of an unused stream", end+protocol, rawFrame{frameReset, 0, 5, "\x00\x00\x00\x08"})

	f("DATA in an unused stream", end+protocol, rawFrame{frameData, 0, 5, "abc"})
	f("DATA after the end", "STREAM_CLOSED", rawFrame{frameData, flagEndStream, 1, "abc"}, rawFrame{frameData, 0, 1, "abc"})
	f("more padding than DATA", end+protocol, rawFrame{frameData, flagPadded, 1, "\x09abc"})

	const trailers = "\x10\x03x-a\x01b"
	f("trailers", "", rawFrame{frameHeaders, flagEndHeaders | flagEndStream, 1, trailers})
	f("trailers that end nothing", end+protocol, rawFrame{frameHeaders, flagEndHeaders, 1, trailers})
	f("trailers after the end", end+"STREAM_CLOSED", rawFrame{frameData, flagEndStream, 1, ""}, rawFrame{frameHeaders, flagEndHeaders | flagEndStream, 1, trailers})
	f("HEADERS in an even stream", end+protocol, rawFrame{frameHeaders, flagEndHeaders, 2, ""})
	f("HEADERS that is too short for its priority", end+frameSize, rawFrame{frameHeaders, flagPriority, 3, "ab"})
	f("HEADERS that depends on itself", end+protocol, rawFrame{frameHeaders, flagPriority, 3, "\x00\x00\x00\x03\x10"})
	f("more padding than HEADERS", end+protocol, rawFrame{frameHeaders, flagPadded, 3, "\x09"})
	f("CONTINUATION without HEADERS", end+protocol, rawFrame{frameContinuation, flagEndHeaders, 1, ""})
	f("PING between HEADERS and CONTINUATION", end+protocol, rawFrame{frameHeaders, 0, 3, "\x82"}, rawFrame{framePing, 0, 0, "12345678"})
	f("an unknown field", end+"COMPRESSION_ERROR", rawFrame{frameHeaders, flagEndHeaders, 3, "\xff\xff\x03"})
	f("half a field", end+"COMPRESSION_ERROR", rawFrame{frameHeaders, flagEndHeaders, 3, "\x40\x05ab"})
	large := []rawFrame{{frameHeaders, 0, 3, "\x82"}}
	for range maxHeaderBlock/maxFrame + 1 {
		large = append(large, rawFrame{frameContinuation, 0, 3, strings.Repeat("\x82", maxFrame)})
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
