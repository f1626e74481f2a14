package protocols

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const challengePath = "/.well-known/acme-challenge/"

// getOverHTTPS returns the body of a response from a node, whatever its certificate.
func getOverHTTPS(addr, host, path string) (string, error) {
	req := testutil.Must(http.NewRequest(http.MethodGet, "https://"+addr+path, nil))
	req.Host = host
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// A CDN redirects port 80 to HTTPS, and forwards that with the name of its origin. The route /* is for an upstream that
// orders certificates too.
func TestTokenDecidesWhoAnswersAChallenge(t *testing.T) {
	t.Parallel()
	config := harness.Config{
		Redis:    harness.StartRedis(t).Addr,
		Sections: `routes: [{path: "/*", respond: {body: the upstream}}]`,
	}.WithFreePorts(t)
	addr := testutil.Loopback(config.Port)
	authority := startACMEServer(t, func() error {
		body, err := getOverHTTPS(addr, "origin.example.com", challengePath+"one")
		if err == nil && !strings.HasPrefix(body, "one.") {
			err = fmt.Errorf("got %q", body)
		}
		return err
	})
	httpPort := testutil.Ports(t, 1)[0]
	config.Server = fmt.Sprint(authority.serverKeys(), ", http_port: ", httpPort)

	node := harness.StartWithDomainsAt(t, config.YAML(), testutil.Loopback(httpPort))

	authority.expectCertificate(t, node)
	if body, err := getOverHTTPS(addr, domain, challengePath+"two"); body != "the upstream" {
		t.Errorf("another token: got %q and the error %v, want the response of the upstream", body, err)
	}
}

func TestRenewCommand(t *testing.T) {
	t.Parallel()
	config := harness.Config{Redis: harness.StartRedis(t).Addr, Token: "a-token-for-the-test"}.WithFreePorts(t)
	addr := testutil.Loopback(config.Port)
	var isRepaired atomic.Bool
	authority := startACMEServer(t, func() error {
		if !isRepaired.Load() {
			return errors.New("DNS problem: NXDOMAIN")
		}
		return checkTLSChallenge(addr)
	})
	config.Server = authority.serverKeys()
	node := harness.StartWithDomainsAt(t, config.YAML(), addr)
	nodetest.WaitForLog(t, node, "cannot get a certificate")

	expect := func(wantCode int, want string, args ...string) {
		t.Helper()
		got := harness.Run(t, []string{"ADMIN_TOKEN=" + config.Token}, append(args, "--admin", node.Admin)...)
		if got.Code != wantCode || !strings.Contains(got.Stdout+got.Stderr, want) {
			t.Errorf("gateway %q: got %+v, want the exit code %d and %q", args, got, wantCode, want)
		}
	}

	expect(1, `"www.example.com" is not in server.tls.acme.domains`, "certificates", "renew", "www.example.com")
	expect(1, "NXDOMAIN; the next attempt is at", "certificates", "renew", domain)
	expect(0, "NXDOMAIN", "certificates", "list")

	isRepaired.Store(true)
	expect(0, domain+" has a new certificate", "certificates", "renew", domain)
	expect(0, `"serial": "08"`, "certificates", "renew", "API.example.com", "--json")
	expect(0, "renew_certificate", "audit")
}
