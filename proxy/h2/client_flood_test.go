package h2

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// sendRepeatedly writes a frame count times, in batches of 100, each after the client has handled the previous one. It
// returns the error if the client closes the connection.
func sendRepeatedly(server net.Conn, frame rawFrame, count int) error {
	const batchSize = 100
	batch := strings.Repeat(wire(frame), batchSize)
	for range count / batchSize {
		if _, err := io.WriteString(server, batch); err != nil {
			return err
		}
		synctest.Wait()
	}
	return nil
}

// Before its response, a server repeats one frame while the fake clock stands still. The client tolerates 2,000
// glitches, which are 200,000 PINGs or empty DATA frames, or 400 SETTINGS. It also queues at most 32 KiB of answers,
// which are 1,927 of those to PINGs. See flood.go.
func TestClientEndsFloods(t *testing.T) {
	t.Parallel()
	ping := rawFrame{kind: framePing, payload: "12345678"}
	settings := rawFrame{kind: frameSettings}
	emptyData := rawFrame{kind: frameData, stream: 1}
	tests := []struct {
		name        string
		frame       rawFrame
		count       int
		serverReads bool

		wantErr string // empty if the response must arrive
	}{
		{name: "PINGs whose answers are not read", frame: ping, count: 5000, wantErr: "not reading"},
		{name: "many PINGs", frame: ping, count: 5000, serverReads: true},
		{name: "a few PINGs while the server is busy", frame: ping, count: 100},
		{name: "a flood of PINGs", frame: ping, count: 250_000, serverReads: true, wantErr: "flood"},
		// The 401st SETTINGS is a flood long before the answers, of 9 bytes each, reach 32 KiB.
		{name: "a flood that is not read", frame: settings, count: 500, wantErr: "flood"},
		{name: "a flood of SETTINGS", frame: settings, count: 500, serverReads: true, wantErr: "flood"},
		{name: "a flood of empty DATA", frame: emptyData, count: 250_000, serverReads: true, wantErr: "flood"},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, stream, server := openOnPipe(t, testLimits, newRequest("GET", "/"))
				defer stream.Close()
				if test.serverReads {
					discardInput(server)
				}
				began := time.Now()

				_ = sendRepeatedly(server, test.frame, test.count)
				_, _ = io.WriteString(server, wireResponse("200"))
				err := stream.ReadNextHeader(new(fasthttp.ResponseHeader))

				if test.wantErr == "" && err != nil {
					t.Errorf("got %v, want the response", err)
				}
				if test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr)) {
					t.Errorf("got %v, want the error %q", err, test.wantErr)
				}
				// The client must not wait for the write timeout of a minute to send its last frames. It gives up after
				// 100 ms (maxLinger).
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
		req := newRequest("POST", "/")
		req.SetBodyStream(body, unknownLength)
		_, stream, server := openOnPipe(t, testLimits, req)
		defer stream.Close()
		discardInput(server)
		go func() { _ = stream.SendBody(body, time.Minute) }()

		// 200,000 PINGs in a row would be a flood, but each part of the upload starts the count anew.
		for part := range 3 {
			_, _ = io.WriteString(upload, "a part")
			if err := sendRepeatedly(server, rawFrame{kind: framePing, payload: "12345678"}, 100_000); err != nil {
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
		_, stream, server := openOnPipe(t, limits, newRequest("GET", "/"))
		discardInput(server)

		// The server begins a header block, and the only request ends.
		_, _ = io.WriteString(server, wire(rawFrame{kind: frameHeaders, stream: 1}))
		synctest.Wait()
		stream.Close()

		// The server continues the block once a second, and never finishes it.
		var err error
		for i := 0; i < 3 && err == nil; i++ {
			time.Sleep(time.Second)
			_, err = io.WriteString(server, wire(rawFrame{kind: frameContinuation, stream: 1}))
		}

		if err == nil {
			t.Errorf("the connection is open after 3s, want it closed after %s", limits.IdleTimeout)
		}
	})
}

// 1xx responses queue up while the gateway's client does not read, so those above 32 KiB are dropped.
func TestClientDropsLargeInterimResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.MaxHeaderBytes = 256 << 10 // so that the large response is valid
		_, stream, server := openOnPipe(t, limits, newRequest("GET", "/"))
		defer stream.Close()

		_, _ = io.WriteString(server, wireResponse("103", "link", strings.Repeat("a", 200_000)))
		_, _ = io.WriteString(server, wireResponse("103", "link", "</style.css>"))
		var interim fasthttp.ResponseHeader
		err := stream.ReadNextHeader(&interim)

		if got := string(interim.Peek("Link")); err != nil || got != "</style.css>" {
			t.Errorf("got the link %.20q and %v, want only the small response", got, err)
		}
	})
}

// A request can end before its header is sent, and nothing would count the headers that pile up.
func TestClientQueuesFewHeadersForAServerThatDoesNotRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, first, server := openOnPipe(t, testLimits, newRequest("GET", "/"))
		defer first.Close()
		synctest.Wait() // the client now waits for the server to read the answer to its SETTINGS

		// The server answers each request without reading it, until the client accepts no more.
		const requestBytes = 15_000
		noContent := headerBlockOf(":status", "204")
		queued := 0
		for id := uint32(3); queued < 10<<20; id += 2 { // 10 MiB only ends the loop if there is no limit
			path := "/" + strings.Repeat("~", requestBytes) // HPACK cannot compress it
			stream := openStream(client, newRequest("GET", path))
			if stream == nil {
				break
			}
			queued += requestBytes

			_, _ = io.WriteString(server, wire(rawFrame{
				kind:    frameHeaders,
				flags:   flagEndHeaders | flagEndStream,
				stream:  id,
				payload: noContent,
			}))
			synctest.Wait()
			stream.Close()
		}

		// The 18th request crosses maxUnsentHeaders (256 KiB), which makes 270,000 bytes. Both bounds are slack.
		if queued < 100<<10 || queued > 300<<10 {
			t.Errorf("the connection has taken %d bytes of headers, want about 256 KiB", queued)
		}
		if !client.HasEnded() {
			t.Error("the connection will not close after its last stream")
		}
	})
}

// No limit counts an idle connection, so it must not keep the memory of a huge header. The HPACK decoder would keep a
// buffer of that size, so after a block above 32 KiB, the connection closes instead of becoming idle.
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
		t.Run(fmt.Sprint(test.valueBytes, " bytes"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limits := testLimits
				limits.MaxHeaderBytes = 256 << 10 // so that both responses are valid
				client, stream, server := openOnPipe(t, limits, newRequest("GET", "/"))
				discardInput(server)

				value := strings.Repeat("~", test.valueBytes) // HPACK cannot compress it
				_, _ = io.WriteString(server, wireResponse("200", "x-tags", value))
				if err := stream.ReadNextHeader(new(fasthttp.ResponseHeader)); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				// While the stream is open, the connection stays usable, but has already dropped its list of fields.
				if client.HasEnded() {
					t.Error("the connection accepts no further requests, although it is not idle")
				}
				if client.fields.list != nil {
					t.Error("the connection keeps the decoded fields")
				}

				stream.Close()
				synctest.Wait()
				if reuse := !client.HasEnded(); reuse != test.wantReuse {
					t.Errorf("the idle connection is kept: %t, want %t", reuse, test.wantReuse)
				}
			})
		})
	}
}

// A field from the HPACK table takes one byte on the wire, and dozens once it is stored. The response fails in any
// case, so the client must not go on collecting its fields until the header block ends.
func TestClientStopsCollectingFieldsAboveTheLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.MaxHeaderBytes = 256 << 10 // 5,000 fields count as 170,000 bytes, so this limit stops nothing
		client, stream, server := openOnPipe(t, limits, newRequest("GET", "/"))
		defer stream.Close()
		discardInput(server)

		// The server sends five times as many fields as are allowed, and leaves the block open.
		fields := append([]string{":status", "200"}, slices.Repeat([]string{"a", "b"}, 5*header.MaxResponseFields)...)
		_, _ = io.WriteString(server, wire(rawFrame{kind: frameHeaders, stream: 1, payload: headerBlockOf(fields...)}))
		synctest.Wait()

		want := header.MaxResponseFields + 1 // one more shows that there are too many
		if got := len(client.fields.list); got != want {
			t.Errorf("the client holds %d fields, want %d", got, want)
		}

		// When the block ends, the response fails.
		_, _ = io.WriteString(server, wire(rawFrame{kind: frameContinuation, flags: flagEndHeaders, stream: 1}))
		if err := stream.ReadNextHeader(new(fasthttp.ResponseHeader)); !errors.Is(err, header.ErrTooManyFields) {
			t.Errorf("got %v, want %v", err, header.ErrTooManyFields)
		}
	})
}
