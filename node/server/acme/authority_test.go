package acme

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

// inProcess is a transport that calls a handler, so that requests work in virtual time.
type inProcess http.HandlerFunc

func (handle inProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	handle(recorder, r)
	return recorder.Result(), nil
}

// newTestAuthority returns a client for http-01. Its CA serves the directory and nonces, and passes all other requests
// to handle.
func newTestAuthority(t *testing.T, dial dns.DialFunc, handle http.HandlerFunc) *authority {
	t.Helper()
	shared := newMemory()
	options := Options{DirectoryURL: "https://ca/directory", HasHTTPPort: true, Dial: dial, Log: zerolog.Nop()}
	client, err := newAuthority(options, newTokens(&store{values: shared, locks: shared}), "key")
	if err != nil {
		t.Fatal(err)
	}

	client.client.HTTPClient = &http.Client{Transport: inProcess(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Replay-Nonce", "nonce")
		switch r.URL.Path {
		case "/directory":
			fmt.Fprint(w, `{
				"newNonce": "https://ca/nonce",
				"newAccount": "https://ca/account",
				"newOrder": "https://ca/order"
			}`)
		case "/nonce":
		default:
			handle(w, r)
		}
	})}
	return client
}

// respondWith returns a connection to a server that responds to one request with this body.
func respondWith(body string) net.Conn {
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		_, _ = server.Read(make([]byte, 4096))
		_, _ = io.WriteString(server, "HTTP/1.0 200 OK\r\n\r\n"+body)
	}()
	return client
}

// A validation that comes before the load balancer is ready fails. But a node that cannot reach its own domain must
// still get a certificate.
func TestValidationWaitsForTheSelfCheck(t *testing.T) {
	t.Parallel()
	refuse := func(context.Context) (net.Conn, error) { return nil, errors.New("connection refused") }
	drop := func(ctx context.Context) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	otherServer := func(context.Context) (net.Conn, error) { return respondWith("Welcome to nginx!"), nil }

	tests := []struct {
		name           string
		reachableAfter time.Duration
		untilThen      func(context.Context) (net.Conn, error)

		wantValidationAfter time.Duration
	}{
		{
			name:                "the domain leads to the nodes at once",
			wantValidationAfter: 0,
		},
		{
			name:                "the load balancer starts late",
			reachableAfter:      12 * time.Second,
			untilThen:           refuse,
			wantValidationAfter: 12 * time.Second,
		},
		{
			name:                "another server has the port at first",
			reachableAfter:      5 * time.Second,
			untilThen:           otherServer,
			wantValidationAfter: 5 * time.Second,
		},
		{
			name:                "a firewall drops the first probe",
			reachableAfter:      time.Second,
			untilThen:           drop,
			wantValidationAfter: probeTimeout + probePause,
		},
		{
			name:                "the node cannot reach its public address",
			reachableAfter:      time.Hour,
			untilThen:           drop,
			wantValidationAfter: 18 * time.Second,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var answer string
				dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
					if time.Since(start) < test.reachableAfter {
						return test.untilThen(ctx)
					}
					return respondWith(answer), nil
				}

				var validatedAt time.Time
				client := newTestAuthority(t, dial, func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/challenge" {
						validatedAt = time.Now()
					}
					status := "valid"
					if validatedAt.IsZero() {
						status = "pending"
					}
					fmt.Fprintf(w, `{"status": %q, "challenges": [
						{"type": "http-01", "url": "https://ca/challenge", "token": "one"}
					]}`, status)
				})
				answer, _ = client.client.HTTP01ChallengeResponse("one")

				countAttempt := func() error { return nil }
				err := client.passChallenge(t.Context(), domain, "https://ca/authorization", countAttempt)

				if got := validatedAt.Sub(start); got != test.wantValidationAfter || err != nil {
					t.Errorf("got a validation after %v and the error %v, want %v", got, err, test.wantValidationAfter)
				}
			})
		})
	}
}

// Until an order has ended, the status cannot name the CA's reason.
func TestOrderEndsSoonIfTheAuthorityRefuses(t *testing.T) {
	t.Parallel()
	tests := []struct {
		status    int
		wantAfter time.Duration
	}{
		{http.StatusTooManyRequests, 0},
		{http.StatusServiceUnavailable, (1 + 2 + 3 + 4 + 5) * time.Second},
	}
	for _, test := range tests {
		t.Run(http.StatusText(test.status), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := newTestAuthority(t, nil, func(w http.ResponseWriter, _ *http.Request) {
					w.WriteHeader(test.status)
					fmt.Fprint(w, `{"detail": "come back later"}`)
				})
				ctx, cancel := context.WithTimeout(t.Context(), orderTimeout)
				defer cancel()
				start := time.Now()

				_, err := client.order(ctx, domain, func() error { return nil })

				got := time.Since(start)
				if got != test.wantAfter || err == nil || !strings.Contains(err.Error(), "come back later") {
					t.Errorf("got the error %v after %v, want the CA's reason after %v", err, got, test.wantAfter)
				}
			})
		})
	}
}
