package h2

import (
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// newUpload returns a request with a streamed body of this length, or of unknownLength.
func newUpload(length int) *fasthttp.Request {
	req := newRequest("POST", "/")
	req.SetBodyStream(strings.NewReader(strings.Repeat("x", max(length, 0))), length)
	return req
}

// newPost returns a request with a buffered body of this length.
func newPost(length int) *fasthttp.Request {
	req := newRequest("POST", "/")
	req.SetBodyString(strings.Repeat("x", length))
	return req
}

// The server may never read the first body. A second one that has to share the connection's window of 65,535 bytes with
// it could then wait forever, although the window was free when it was accepted.
func TestBodyIsAcceptedOnlyIfItFitsBesideUnsentBodies(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name          string
		first, second *fasthttp.Request
		wantAccepted  bool
	}{
		{name: "both uploads fit", first: newUpload(30_000), second: newUpload(35_535), wantAccepted: true},
		{name: "one byte too many", first: newUpload(30_000), second: newUpload(35_536), wantAccepted: false},
		{name: "a small body after a large one", first: newUpload(1 << 20), second: newPost(1), wantAccepted: false},
		{name: "a large body after a small one", first: newUpload(1), second: newUpload(1 << 20), wantAccepted: false},
		{
			name:         "an unknown length after a large body",
			first:        newUpload(1 << 20),
			second:       newUpload(unknownLength),
			wantAccepted: false,
		},
		{name: "no body", first: newUpload(1 << 20), second: newRequest("GET", "/"), wantAccepted: true},
		{name: "gRPC streams", first: newUpload(unknownLength), second: newUpload(unknownLength), wantAccepted: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, first, server := openOnPipe(t, testLimits, test.first)
				defer first.Close()
				discardInput(server)

				second := openStream(client, test.second)

				if isAccepted := second != nil; isAccepted != test.wantAccepted {
					t.Errorf("the second request is accepted: %t, want %t", isAccepted, test.wantAccepted)
				}
				if second != nil {
					second.Close()
				}
			})
		})
	}
}

// A buffered body is sent after Open has released its lock, so it needs a claim too.
func TestBufferedBodyClaimsTheWindow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, first, server := openOnPipe(t, testLimits, newRequest("GET", "/"))
		defer first.Close()
		discardInput(server)

		// With stream windows of 0, the body waits although the connection's window is free.
		noWindow := http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}
		if err := http2.NewFramer(server, nil).WriteSettings(noWindow); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		var waiting sync.WaitGroup
		defer waiting.Wait()
		waiting.Go(func() { openStream(client, newPost(1000)).Close() })
		synctest.Wait()

		if second := openStream(client, newUpload(defaultWindow)); second != nil {
			second.Close()
			t.Error("an upload that needs the whole window is accepted")
		}
	})
}

// Otherwise a connection would take fewer and fewer requests.
func TestBodyThatIsSentOrAbandonedClaimsNoWindow(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*ClientStream, io.Reader){
		"sent":      func(s *ClientStream, body io.Reader) { _ = s.SendBody(body, time.Minute) },
		"abandoned": func(s *ClientStream, _ io.Reader) { s.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				req := newUpload(1000)
				client, first, server := openOnPipe(t, testLimits, req)
				defer first.Close()
				discardInput(server)

				end(first, req.BodyStream())
				second := openStream(client, newUpload(1<<20))

				if second == nil {
					t.Fatal("the connection accepts no large upload")
				}
				second.Close()
			})
		})
	}
}
