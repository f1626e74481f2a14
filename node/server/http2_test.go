package server

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Otherwise, a client could keep 100 responses in memory with each of its connections, and use all of max_in_flight.
func TestUnreadHTTP2ResponsesCountAsConnections(t *testing.T) {
	t.Parallel()
	const (
		allowed  = 4
		requests = 100
	)
	s := startServer(t, func(o *Options) { o.MaxConnsPerClient = allowed + 1 }) // and the connection itself
	conn := dial(t, s.Addr())
	framer := http2.NewFramer(conn, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)

	_, prefaceErr := io.WriteString(conn, http2.ClientPreface)
	settingsErr := framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	if err := errors.Join(prefaceErr, settingsErr); err != nil {
		t.Fatal(err)
	}

	got := map[string]int{}
	for i := range uint32(requests) {
		got[getOverHTTP2(t, framer, 2*i+1)]++
	}

	// The test server responds to all invalid requests with 400.
	want := map[string]int{"200": allowed, "400": maxRejecting, "REFUSED_STREAM": requests - allowed - maxRejecting}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	_ = conn.Close()
	testutil.Eventually(t, "nothing is counted any more", func() bool {
		return s.listener.limits.perClient.Used() == 0 && len(s.listener.rejects.sem) == 0
	})
}

// getOverHTTP2 sends a request, and returns the status or the code with which the stream is reset.
func getOverHTTP2(t *testing.T, framer *http2.Framer, id uint32) string {
	t.Helper()
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{{":method", "GET"}, {":scheme", "http"}, {":authority", "a"}, {":path", "/"}} {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}) // writes to memory
	}

	err := framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      id,
		BlockFragment: block.Bytes(),
		EndStream:     true,
		EndHeaders:    true,
	})
	for err == nil {
		var frame http2.Frame
		frame, err = framer.ReadFrame()
		switch frame := frame.(type) {
		case *http2.MetaHeadersFrame:
			return frame.PseudoValue("status")
		case *http2.RSTStreamFrame:
			return frame.ErrCode.String()
		}
	}
	t.Fatal(err)
	return ""
}

// A distant client needs a while for its TLS handshake, so its preface can arrive after the port has closed.
func TestShutdownAnswersLateHTTP2Connection(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	conn := dial(t, s.Addr())
	early := dial(t, s.Addr()) // its GOAWAY shows that the shutdown has begun
	const settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	_, _ = io.WriteString(early, http2.ClientPreface+settings)
	framer := http2.NewFramer(early, early)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	getOverHTTP2(t, framer, 1)
	var stopping sync.WaitGroup
	defer stopping.Wait()
	defer conn.Close()
	stopping.Go(s.stop)
	readUntilGoAway := func(framer *http2.Framer) (frames []http2.FrameType) {
		for !slices.Contains(frames, http2.FrameGoAway) {
			frame, err := framer.ReadFrame()
			if err != nil {
				t.Fatalf("after %v: %v", frames, err)
			}
			frames = append(frames, frame.Header().Type)
		}
		return frames
	}
	readUntilGoAway(framer)
	_ = early.Close()

	_, _ = io.WriteString(conn, http2.ClientPreface+settings)
	if got := readUntilGoAway(http2.NewFramer(conn, conn)); got[0] != http2.FrameSettings {
		t.Errorf("got %v, want SETTINGS first", got)
	}
}
