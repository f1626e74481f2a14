package admin

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/cluster/push"
	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

func TestPushFlags(t *testing.T) {
	t.Parallel()
	var got push.Flags
	s := &Server{}
	handler := s.push("push", func(_ context.Context, _ []byte, flags push.Flags) PushResponse {
		got = flags
		return PushResponse{Report: push.Report{Outcome: push.Rejected}}
	})
	send := func(query string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		handler(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/cluster/config?"+query, http.NoBody))
		return w
	}
	for query, want := range map[string]push.Flags{
		"":                                {},
		"force":                           {Force: true},
		"force=false&allow_minority=true": {AllowMinority: true},
		"force=true&allow_minority":       {Force: true, AllowMinority: true},
	} {
		t.Run(testutil.CaseName(query), func(t *testing.T) {
			if w := send(query); w.Code != http.StatusConflict || got != want {
				t.Errorf("%q: got status %d and %+v, want %+v", query, w.Code, got, want)
			}
		})
	}
	const want = `allow_minority: must be true or false, got "no"`
	if w := send("allow_minority=no"); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), want) {
		t.Errorf("got status %d and %q, want 400 and %q", w.Code, w.Body, want)
	}
}
