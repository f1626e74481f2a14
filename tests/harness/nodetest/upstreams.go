package nodetest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
)

// StartAuthService starts an authorization service and returns its URL.
func StartAuthService(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	return s.URL
}

// BeginResponse sends the beginning of the response that the query describes, and waits until the gateway aborts the
// request. send=N is how many bytes it sends, length=N is the Content-Length that it announces, and events makes it an
// event stream.
func BeginResponse(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	if query.Has("events") {
		w.Header().Set("Content-Type", "text/event-stream")
	}
	if query.Has("length") {
		w.Header().Set("Content-Length", query.Get("length"))
	}

	size, _ := strconv.Atoi(query.Get("send"))
	_, _ = w.Write(make([]byte, size))
	w.(http.Flusher).Flush()
	<-r.Context().Done()
}

// SendEvent sends a part of a response.
func SendEvent(w http.ResponseWriter, event string) {
	w.Header().Set("Content-Type", "text/event-stream")
	fmt.Fprint(w, event)
	w.(http.Flusher).Flush()
}

// FallbackPage sends a response that is stale at once. The cache may use it for an hour, but only while the upstream
// fails.
func FallbackPage(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=0, stale-if-error=3600")
		_, _ = w.Write([]byte(body))
	}
}
