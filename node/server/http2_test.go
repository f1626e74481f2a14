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
	server := startServer(t, func(o *Options) { o.MaxConnsPerClient = allowed + 1 }) // and the connection itself
	conn := dial(t, server.Addr())
	framer := http2.NewFramer(conn, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)

	// With a window of zero, no response can end.
	_, prefaceErr := io.WriteString(conn, http2.ClientPreface)
	settingsErr := framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	if err := errors.Join(prefaceErr, settingsErr); err != nil {
		t.Fatal(err)
	}

	got := map[string]int{}
	for i := range uint32(requests) {
		stream := 2*i + 1 // the streams of a client have odd IDs
		got[getOverHTTP2(t, framer, stream)]++
	}

	// The test server sends 400 instead of 429. Only maxRejecting (64) of these can be open, and the rest get a reset.
	want := map[string]int{"200": allowed, "400": maxRejecting, "REFUSED_STREAM": requests - allowed - maxRejecting}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	// The end of the connection releases the client's count, and the places of the open rejections.
	_ = conn.Close()
	testutil.Eventually(t, "nothing is counted any more", func() bool {
		return server.listener.limits.perClient.Used() == 0 && len(server.listener.rejects.sem) == 0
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

// A distant client needs a while for its TLS handshake, so its preface can arrive after the port has closed. It must
// get SETTINGS and GOAWAY, which tell it to send its requests elsewhere.
func TestShutdownAnswersLateHTTP2Connection(t *testing.T) {
	t.Parallel()
	server := startServer(t, defaultOptions)
	late := dial(t, server.Addr()) // sends nothing yet

	// Connections are accepted in order, so a response to this client shows that the server has accepted both.
	early := dial(t, server.Addr())
	_, _ = io.WriteString(early, http2Opening)
	earlyFramer := http2.NewFramer(early, early)
	earlyFramer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	getOverHTTP2(t, earlyFramer, 1)

	// The GOAWAY for the early client shows that the shutdown has begun.
	var stopping sync.WaitGroup
	defer stopping.Wait()
	defer late.Close()
	stopping.Go(server.stop)
	readUntilGoAway(t, earlyFramer)
	_ = early.Close()

	_, _ = io.WriteString(late, http2Opening)

	if got := readUntilGoAway(t, http2.NewFramer(late, late)); got[0] != http2.FrameSettings {
		t.Errorf("got %v, want SETTINGS first", got)
	}
}

// readUntilGoAway returns the types of the next frames, up to a GOAWAY, which must come.
func readUntilGoAway(t *testing.T, framer *http2.Framer) (frames []http2.FrameType) {
	t.Helper()
	for !slices.Contains(frames, http2.FrameGoAway) {
		frame, err := framer.ReadFrame()
		if err != nil {
			t.Fatalf("after %v: %v", frames, err)
		}
		frames = append(frames, frame.Header().Type)
	}
	return frames
}
