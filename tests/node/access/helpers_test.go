package access

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The values of an Authorization header with ann's password.
const (
	wrongPassword = "Basic YW5uOndyb25n" // ann:wrong
	rightPassword = "Basic YW5uOnJpZ2h0" // ann:right
)

// API keys.
const (
	keyOfAnn  = "key-of-ann"
	keyOfBob  = "key-of-bob"
	keyOfSupa = "key-of.supa.base" // looks like a JWT
)

// checkStatus reports an error if the response to the described request has another status.
func checkStatus(t *testing.T, request string, resp harness.Response, want int) {
	t.Helper()
	if resp.Status != want {
		t.Errorf("%s: got status %d and %.100q, want %d", request, resp.Status, resp.Body, want)
	}
}

// receivedHeaders returns the request headers that the upstream has echoed in resp. It fails unless the status is 200.
func receivedHeaders(t *testing.T, resp harness.Response) http.Header {
	t.Helper()
	return nodetest.Received(t, resp).Headers
}

// checkHeaders compares the headers that want names. Repeated headers are joined with "|", and "" is a missing one.
func checkHeaders(t *testing.T, what string, headers http.Header, want map[string]string) {
	t.Helper()
	for name, wantValue := range want {
		if got := strings.Join(headers.Values(name), "|"); got != wantValue {
			t.Errorf("%s: got %s: %q, want %q", what, name, got, wantValue)
		}
	}
}

// respondWith returns a handler that sends a status without a body.
func respondWith(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
}
