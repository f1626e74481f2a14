package access

import (
	"net/http"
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

// receivedHeaders returns the request headers that the upstream has echoed in resp. It fails unless the status is 200.
func receivedHeaders(t *testing.T, resp harness.Response) http.Header {
	t.Helper()
	return nodetest.Received(t, resp).Headers
}

// respondWith returns a handler that sends a status without a body.
func respondWith(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
}
