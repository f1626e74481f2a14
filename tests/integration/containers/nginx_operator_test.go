//go:build containers

package containers

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// ordinaryEdit adds a header to requests, a header to responses, and an error page.
const ordinaryEdit = `
	proxy_set_header X-Tenant shop;
	grpc_set_header X-Tenant shop;
	add_header X-Frame-Options DENY;
	error_page 403 /forbidden.html;
`

// withEdit are the changes of an operator who adds directives to `location /` in default.conf.
func withEdit(directives string) []string {
	const location = "\n    location / {\n"
	return []string{location, location + directives + "\n"}
}

// withOwnLocation are the changes of an operator who adds a location for /own.
func withOwnLocation() []string {
	return []string{"location @again {", "location /own { proxy_pass http://$upstream; }\nlocation @again {"}
}

// An access rule that nginx accepts and ignores would leave a site open without anybody noticing.
func TestNginxObeysAnAccessRule(t *testing.T) {
	t.Parallel()
	const office = "127.0.3.1"
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(discardBody))
	balancer.start(slices.Concat(withLongTimeouts(), withEdit("allow "+office+"; deny all;"))...)

	f := func(from, path string, want int) {
		t.Helper()
		for _, r := range requestsOfEachKind() {
			if resp, _ := r.send(t, from, balancer.url+path); resp.StatusCode != want {
				t.Errorf("%s for %s from %s: got status %d, want %d", r.name, path, from, resp.StatusCode, want)
			}
		}
	}

	f(office, "/orders", http.StatusOK)
	f(stranger, "/orders", http.StatusForbidden)

	// The location for certbot has no access rule, so it must not lead to the gateways.
	resp, _ := request{method: "GET"}.send(t, stranger, balancer.url+"/.well-known/acme-challenge/unknown")
	if resp.StatusCode != http.StatusNotFound {
		t.Errorf("an unknown challenge: got status %d, want 404", resp.StatusCode)
	}
}

// No ordinary edit may hide the lines that keep clients from forging headers.
func TestNginxAddsAnOperatorsHeadersToItsOwn(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = fmt.Fprint(w, r.Header)
	}))
	balancer.start(slices.Concat(withLongTimeouts(), withEdit(ordinaryEdit), withOwnLocation())...)

	for _, r := range requestsOfEachKind() {
		resp, received := r.send(t, stranger, balancer.url, "X-Tenant", "forged")
		if got := resp.Header.Get("X-Frame-Options"); got != "DENY" {
			t.Errorf("%s: the client gets X-Frame-Options %q, want DENY", r.name, got)
		}
		if !strings.Contains(received, "X-Tenant:[shop]") {
			t.Errorf("%s: the gateway receives %s, want the operator's X-Tenant", r.name, received)
		}

		// nginx's own rules still hold in both locations: it names the client, and removes X-Original-Url.
		for _, path := range []string{"/", "/own"} {
			_, received := r.send(t, stranger, balancer.url+path, "X-Original-Url", "forged")
			if !strings.Contains(received, "X-Forwarded-For:["+stranger+"]") || strings.Contains(received, "forged") {
				t.Errorf("%s for %s: the gateway receives %s, want the client's address only", r.name, path, received)
			}
		}
	}
}

// A password prompt or an admin area is what an operator is most likely to add, and must not be served without TLS.
func TestNginxRedirectsWhateverAnOperatorAdds(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	// The rule allows the POST below. nginx skips an `if` in a location for the methods that limit_except restricts.
	ruleForWrites := withEdit("limit_except GET { allow " + stranger + "; deny all; }")
	balancer.start(slices.Concat(withLongTimeouts(), withRedirects(), withOwnLocation(), ruleForWrites)...)

	for _, path := range []string{"/", "/own"} {
		resp, _ := request{method: "POST"}.send(t, stranger, balancer.url+path)
		if resp.StatusCode != http.StatusPermanentRedirect {
			t.Errorf("%s: got status %d, want 308", path, resp.StatusCode)
		}
	}
}

// The admin port has an nginx process of its own, so it stays reachable when clients have filled the other one.
func TestClientsCannotLockTheOperatorOut(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		changes []string // lower the limit that the clients reach
		attack  string   // what each of them sends before it waits

		wantHealth int // the status of the container's health check
	}{
		{
			name:    "clients have all requests",
			changes: []string{"limit_conn total 12288;", "limit_conn total 4;"},
			attack:  "POST /upload HTTP/1.1\r\nHost: a\r\nContent-Length: 90000\r\n\r\nx",

			wantHealth: http.StatusOK,
		},
		{
			name: "clients have all connections",
			// The long timeout keeps the unfinished headers from being closed.
			changes: []string{"_connections 26624;", "_connections 16;", "header_timeout 5s;", "header_timeout 1h;"},
			attack:  "GET / HTTP/1.1\r\nHost: ",

			wantHealth: http.StatusBadGateway, // the check needs a connection to the full nginx
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			balancer := newNginx(t, local)
			var operatorRequests atomic.Int32
			balancer.serve(local, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/cluster" {
					operatorRequests.Add(1)
				}
				_, _ = io.Copy(io.Discard, r.Body)
			}))
			balancer.start(slices.Concat(withLongTimeouts(), test.changes)...)

			// Clients keep coming until nginx serves no other user.
			user := harness.Client{Timeout: testutil.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
			testutil.Eventually(t, "nginx is full", func() bool {
				for range 4 { // an arbitrary number of clients for each round
					conn := testutil.Must(net.Dial("tcp", balancer.addr))
					t.Cleanup(func() { _ = conn.Close() })
					_, _ = io.WriteString(conn, test.attack) // a full nginx closes the connection
				}

				resp, err := user.Send(t.Context(), "GET", balancer.url, "")
				return err != nil || resp.Status == http.StatusTooManyRequests
			})

			resp := harness.Request(t, "GET", "http://"+balancer.adminAddr+"/cluster", "")
			if resp.Status != http.StatusOK || operatorRequests.Load() != 1 {
				t.Errorf("the admin port: got status %d, want 200 from a gateway", resp.Status)
			}

			health := harness.Request(t, "GET", "http://"+balancer.adminAddr+"/nginx-health", "")
			if health.Status != test.wantHealth {
				t.Errorf("the health check: got status %d, want %d", health.Status, test.wantHealth)
			}
		})
	}
}
