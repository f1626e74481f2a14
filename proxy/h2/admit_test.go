package h2

import (
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/valyala/fasthttp"
)

func TestRequestThatIsNotAdmittedIsRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		server := newServer(respondOK)
		server.Admit = func(s *Stream) bool { return s.id != 1 }
		server.MaxStreams = func() int { return 1 } // the refused stream must not count
		conn := dialPipe(t, server)

		conn.get(1, "/")

		conn.expect(1, "REFUSED_STREAM")
		synctest.Wait()
		conn.expectUsable(3)
	})
}

func TestHandlerCanRefuseARequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ended atomic.Int64
		server := newServer(func(s *Stream, _ *fasthttp.RequestCtx) { s.Refuse() })
		server.Admit = func(s *Stream) bool {
			s.AfterResponse(func() { ended.Add(1) })
			return true
		}
		conn := dialPipe(t, server)

		conn.get(1, "/")

		conn.expect(1, "REFUSED_STREAM", "GOAWAY NO_ERROR") // nothing follows until the idle timeout
		if got := ended.Load(); got != 1 {
			t.Errorf("AfterResponse has run %d times, want once", got)
		}
	})
}

func TestNoResponseFollowsARefusalThatCrossesAReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(func(s *Stream, _ *fasthttp.RequestCtx) {
			// The reader removes a stream that the client resets, and aborts it only afterwards.
			s.conn.mu.Lock()
			delete(s.conn.streams, s.id)
			s.conn.mu.Unlock()

			s.Refuse()
		}))

		conn.get(1, "/")

		conn.expect(1, "REFUSED_STREAM", "GOAWAY NO_ERROR")
	})
}

// Admit counts a request toward its client's limit, and AfterResponse undoes that.
func TestAfterResponseRunsForARequestThatIsResetBeforeItsHandler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ended atomic.Int64
		server := newServer(func(*Stream, *fasthttp.RequestCtx) { t.Error("the handler has run") })
		server.Admit = func(s *Stream) bool {
			s.AfterResponse(func() { ended.Add(1) })
			s.abort(streamError{s.id, canceled}) // as if the next read had brought an RST_STREAM
			return true
		}
		conn := dialPipe(t, server)
		discardInput(conn.Conn)

		request := headerBlockOf(fieldsOf("GET", "/")...)
		_, err := io.WriteString(conn.Conn, wire(
			rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagEndStream, stream: 1, payload: request},
		))
		conn.must(err)
		synctest.Wait()

		if got := ended.Load(); got != 1 {
			t.Errorf("AfterResponse has run %d times, want once", got)
		}
	})
}
