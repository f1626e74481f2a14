package compose

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// adminClient uses the admin port through nginx, as a browser does.
type adminClient struct {
	t    *testing.T
	url  string // of the admin port of nginx
	http *http.Client
}

// testAdminPort checks the cluster page behind nginx: one login is valid for all gateways, events are not buffered, and
// cross-site requests are rejected.
func (s *stack) testAdminPort(t *testing.T) {
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := &adminClient{t: t, url: s.adminURL, http: &http.Client{Jar: jar}}
	browser.http.Transport = &http.Transport{DisableKeepAlives: true} // so that each request goes to the next gateway

	browser.logIn()

	responded := map[string]bool{} // by the name of the gateway
	testutil.Eventually(t, "each gateway accepts the session", func() bool {
		responded[browser.getCluster().Self] = true
		return len(responded) == 3
	})

	browser.checkOnlyOwnOriginMayWrite()
	browser.checkEventsAreNotBuffered()
}

// logIn follows the redirect to the login form, and submits the admin token. The session is then in the cookie jar.
func (c *adminClient) logIn() {
	c.t.Helper()

	_, path := c.send("GET", "/admin", "", "Accept", "text/html")
	if path != "/login" {
		c.t.Errorf("/admin redirects to %s, want /login", path)
	}

	resp, path := c.send("POST", "/login", url.Values{"token": {adminToken}}.Encode(),
		"Origin", c.url,
		"Content-Type", "application/x-www-form-urlencoded")
	showsClusterPage := path == "/" && strings.Contains(resp.Body, "<h1>Gateway cluster</h1>")
	if resp.Status != http.StatusOK || !showsClusterPage {
		c.t.Fatalf("the login ends at %s with status %d: %.200s", path, resp.Status, resp.Body)
	}
}

// getCluster returns the cluster as the next gateway sees it.
func (c *adminClient) getCluster() (cluster harness.Cluster) {
	c.t.Helper()
	c.expect(http.StatusOK, "GET", "/cluster", "").JSON(c.t, &cluster)
	return cluster
}

// checkOnlyOwnOriginMayWrite overrides a circuit breaker with the session. That must succeed with the Origin of the
// cluster page, and get a 403 with another one or none. A request for another host name must get a 421.
func (c *adminClient) checkOnlyOwnOriginMayWrite() {
	c.t.Helper()

	var cluster harness.Cluster
	testutil.Eventually(c.t, "the cluster page lists a circuit breaker", func() bool {
		cluster = c.getCluster()
		return len(cluster.Breakers) > 0
	})
	override := `{"backend": "` + cluster.Breakers[0].Backend + `", "state": "auto"}`

	// Several requests, so that some reach a gateway that did not handle the login.
	for range 6 {
		c.expect(http.StatusOK, "POST", "/cluster/breakers", override, "Origin", c.url)
	}

	c.expect(http.StatusForbidden, "POST", "/cluster/breakers", override, "Origin", "http://other.example")
	c.expect(http.StatusForbidden, "POST", "/cluster/breakers", override)                   // no Origin
	c.expect(http.StatusMisdirectedRequest, "GET", "/cluster", "", "Host", "other.example") // DNS rebinding
}

// checkEventsAreNotBuffered receives three events, an arbitrary number, of a stream that does not end.
func (c *adminClient) checkEventsAreNotBuffered() {
	c.t.Helper()

	resp := c.do("GET", "/events", "")
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, 1<<20)

	for events := 0; events < 3; {
		if !lines.Scan() {
			c.t.Fatalf("the stream ends after %d events: %v", events, lines.Err())
		}
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}

		var cluster harness.Cluster
		if err := json.Unmarshal([]byte(data), &cluster); err != nil || len(cluster.Members) == 0 {
			c.t.Fatalf("got the event %.200s (%v), want members", data, err)
		}
		events++
	}
}

// expect sends a request, and ends the test unless the last response has this status.
func (c *adminClient) expect(status int, method, path, body string, headers ...string) harness.Response {
	c.t.Helper()
	resp, _ := c.send(method, path, body, headers...)
	if resp.Status != status {
		c.t.Fatalf("%s %s %v: got status %d, want %d: %.200s", method, path, headers, resp.Status, status, resp.Body)
	}
	return resp
}

// send follows redirects. It returns the last response and its path.
func (c *adminClient) send(method, path, body string, headers ...string) (harness.Response, string) {
	c.t.Helper()
	resp := c.do(method, path, body, headers...)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(text)}, resp.Request.URL.Path
}

// do follows redirects, and leaves the body to the caller. headers are pairs of a name and a value.
func (c *adminClient) do(method, path, body string, headers ...string) *http.Response {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = req.Header.Get("Host")
	resp, err := c.http.Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	return resp
}
