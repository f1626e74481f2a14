package compose

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// TestComposeStack tests the shipped stack. Tests that stop something run one after the other.
func TestComposeStack(t *testing.T) {
	t.Parallel()
	requireDocker(t)
	s := startStack(t)
	t.Run("three gateways form one cluster", s.testMembers)
	t.Run("gateways share one rate limit", s.testRateLimit)
	t.Run("parallel", func(t *testing.T) {
		for name, test := range map[string]func(*stack, *testing.T){
			"documented commands":                           (*stack).testCommands,
			"gRPC through nginx":                            (*stack).testGRPC,
			"clients cannot forge headers of nginx":         (*stack).testForgedHeaders,
			"nothing is reachable from other machines":      (*stack).testPublishedPorts,
			"containers have no more rights than they need": (*stack).testRestrictions,
			"nginx and the gateways have their own network": (*stack).testOwnNetwork,
			"cluster page":                                  (*stack).testAdminPort,
			"gateways load a changed configuration":         (*stack).testReload,
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				own := *s
				own.t = t // a test must not end its parent
				test(&own, t)
			})
		}
	})
	t.Run("stalled downloads hold small socket buffers", s.testSocketBuffers)
	t.Run("nginx has room for all requests of the gateways", s.testNginxCapacity)
	t.Run("nginx reloads a replaced file", s.testNginxReload)
	t.Run("gateway with a new address", s.testNewAddress)
	t.Run("killed gateway", s.testKill)
	t.Run("scaling and rolling restarts lose no request", s.testScaling)
	t.Run("repeating the command of the README replaces no gateway", s.testRepeatedUp) // also after make rolling
	t.Run("own service", s.testOwnService)
	t.Run("a second project with its own file is a cluster too", testOwnFile)
	t.Run("the services of another project stay unused", testBesideAnotherProject)
	t.Run("the tasks of the guide on selling an API", testSellAnAPI)
	t.Run("Jaeger finds a request by its ID", testTraces)
	t.Run("every panel of the dashboard shows data", s.testDashboard) // the last one, because it stops Redis
}

func (s *stack) testMembers(t *testing.T) {
	testutil.Eventually(t, "each of three gateways has three members, one configuration and Redis", func() bool {
		members := s.query(t, "gateway_cluster_nodes")
		versions := s.query(t, "gateway_cluster_config_versions")
		return len(members) == 3 && sum(members) == 9 && sum(versions) == 3 && sum(s.query(t, `gateway_limiter_mode{mode="redis"}`)) == 3
	})
}

// testRateLimit sends requests of one client, which nginx spreads over the gateways.
func (s *stack) testRateLimit(t *testing.T) {
	before := s.scripts()
	results := harness.Load{URLs: []string{s.URL + "/api/public/x"}, Count: 2 * burst, Rate: 100}.Run(t.Context())
	scripts := s.scripts() - before

	if results.Count(200) != burst || results.Count(429) != burst {
		t.Errorf("%d requests were admitted and %d denied, want %d each: %+v", results.Count(200), results.Count(429), burst, results)
	}
	if scripts < burst {
		t.Errorf("Redis ran %d scripts for %d admitted requests, want one for each", scripts, burst)
	}
	testutil.Eventually(t, "each gateway has admitted some requests", func() bool {
		admitted := s.query(t, `http_requests_total{route="/api/public/*",status="2xx"} > 0`)
		return len(admitted) == 3 && sum(admitted) == burst
	})
}

// testGRPC calls the echo service.
func (s *stack) testGRPC(t *testing.T) {
	client := newGRPCClient(t)
	if err := callGRPC(client, s.published("nginx", "81")); err != nil {
		t.Error(err)
	}
}

// testForgedHeaders sends headers that the gateways accept from nginx only.
func (s *stack) testForgedHeaders(t *testing.T) {
	resp := harness.Request(t, "GET", s.URL+"/flaky/x", "", "X-Original-URL", "/forged", "X-Rewrite-URL", "/forged", "X-Script-Name", "/forged",
		"X-Forwarded-Prefix", "/forged", "X-Forwarded-Host", "forged", "X-Forwarded-Port", "1", "X-Forwarded-Proto", "forged")
	if resp.Status != http.StatusOK || strings.Contains(resp.Body, "forged") {
		t.Errorf("got status %d, and the upstream received %s", resp.Status, resp.Body)
	}
}

func newGRPCClient(t *testing.T) *http.Transport {
	t.Helper()
	client := &http.Transport{Protocols: new(http.Protocols)}
	client.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(client.CloseIdleConnections)
	return client
}

// callGRPC sends a message to the echo service, which must come back.
func callGRPC(client *http.Transport, url string) error {
	const message = "\x00\x00\x00\x00\x07\n\x05hello"
	req, err := http.NewRequest(http.MethodPost, url+"/echo.Echo/Call", strings.NewReader(message))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Te", "trailers")
	resp, err := client.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && (string(body) != message || resp.Trailer.Get("Grpc-Status") != "0") {
		return fmt.Errorf("got %s, %q and the trailers %v, want the message", resp.Status, body, resp.Trailer)
	}
	return err
}

// scripts returns how many scripts Redis has run.
func (s *stack) scripts() int {
	s.t.Helper()
	match := regexp.MustCompile(`cmdstat_evalsha:calls=(\d+)`).FindStringSubmatch(s.exec("redis", "redis-cli info commandstats"))
	if match == nil {
		return 0
	}
	calls, err := strconv.Atoi(match[1])
	if err != nil {
		s.t.Fatal(err)
	}
	return calls
}

func (s *stack) testPublishedPorts(t *testing.T) {
	const format = `{{index .Config.Labels "com.docker.compose.service"}}{{range $bindings := .HostConfig.PortBindings}}{{range $bindings}} {{.HostIp}}:{{.HostPort}}{{end}}{{end}}`
	public := map[string]bool{}
	for _, id := range s.containers("") {
		fields := strings.Fields(docker(t, "inspect", "--format", format, id))
		for _, binding := range fields[1:] {
			if !strings.HasPrefix(binding, "127.0.0.1:") {
				public[fields[0]] = true
			}
		}
	}
	if len(public) > 0 {
		t.Errorf("reachable from other machines: %v, want nothing without GATEWAY_BIND", public)
	}
	if resp := harness.Request(t, "GET", s.URL+"/cluster", ""); resp.Status != 404 {
		t.Errorf("/cluster on the port for clients: got status %d, want 404", resp.Status)
	}
}

// testReload replaces config.yaml. All gateways load it, and none restarts.
func (s *stack) testReload(t *testing.T) {
	startTimes := func() []string {
		return strings.Fields(docker(t, append([]string{"inspect", "--format", "{{.State.StartedAt}}"}, s.containers("gateway")...)...))
	}
	before := startTimes()
	s.replace("config.yaml", "auth_required: true\n", "auth_required: true\n    response_headers: {set: {X-Edition: '2'}}\n")
	testutil.Eventually(t, "all gateways have loaded the new configuration", func() bool {
		members := s.cluster(t).Members
		return len(members) == 3 && !slices.ContainsFunc(members, func(m harness.Member) bool { return m.Config.Loads != 2 })
	})
	if got := harness.Request(t, "GET", s.URL+"/api/users/x", "").Header.Get("X-Edition"); got != "2" {
		t.Errorf("the response has X-Edition %q, want 2 as in the new configuration", got)
	}
	if after := startTimes(); !slices.Equal(before, after) {
		t.Errorf("the gateways were started at %v, now at %v", before, after)
	}
}
