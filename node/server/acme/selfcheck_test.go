package acme

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/mholt/acmez/v3/acme"
)

func TestSelfCheckFollowsOnlyTheRedirectToHTTPS(t *testing.T) {
	t.Parallel()
	const path = "/.well-known/acme-challenge/one"
	tests := []struct {
		location string
		wantPass bool
	}{
		{"https://" + domain + path, true},
		{"https://" + domain + ":443" + path, true},
		{"https://" + domain + "/admin", false},
		{"https://internal.example.com" + path, false},
	}
	for _, test := range tests {
		plain := httptest.NewServer(http.RedirectHandler(test.location, http.StatusMovedPermanently))
		t.Cleanup(plain.Close)
		secure := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "one.thumbprint")
		}))
		t.Cleanup(secure.Close)

		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			server := secure
			if addr == domain+":80" {
				server = plain
			}
			return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
		}

		err := probeHTTP(t.Context(), dial, domain, acme.Challenge{Token: "one", KeyAuthorization: "one.thumbprint"})

		if (err == nil) != test.wantPass {
			t.Errorf("a redirect to %s: got the error %v, want a pass: %t", test.location, err, test.wantPass)
		}
	}
}
