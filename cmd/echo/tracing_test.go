package main

import (
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestOnlySampledTracesAreContinued(t *testing.T) {
	var exported testutil.Buffer
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(&exported, r.Body)
	}))
	defer collector.Close()
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.URL)

	handler, flush, err := withTracing(t.Context(), http.NotFoundHandler(), "users-service")
	if err != nil {
		t.Fatal(err)
	}

	// The PATCH request belongs to a sampled trace (the flags 01), and the OPTIONS request to none. A span is named
	// after its method.
	traced := httptest.NewRequest(http.MethodPatch, "/", nil)
	traced.Header.Set("Traceparent", "00-"+hex.EncodeToString([]byte("a-16-byte-trace!"))+"-b7ad6b7169203331-01")
	handler.ServeHTTP(httptest.NewRecorder(), traced)
	handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodOptions, "/", nil))
	flush(time.Hour) // exports the spans now; the hour is only a timeout

	// Protobuf stores IDs and names as they are.
	wantExported := map[string]bool{"a-16-byte-trace!": true, "users-service": true, "PATCH": true, "OPTIONS": false}
	for text, want := range wantExported {
		if got := strings.Contains(exported.String(), text); got != want {
			t.Errorf("the export contains %q: %t, want %t", text, got, want)
		}
	}
}
