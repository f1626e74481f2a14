package integration

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// nginx and HAProxy send each user to the same node with the configurations of docs/operate/load-balancer.md. They also
// pass large headers, and let no client forge its address or other forwarding headers.
func TestLoadBalancersChooseNodeByUser(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "several loopback addresses")

	tests := []struct {
		program  string
		args     []string
		heading  string                      // of the example on the page
		complete func(example string) string // returns a whole configuration file
	}{
		{program: "nginx", args: nginxArgs(), heading: "nginx", complete: nginxConfig},
		{
			program: "haproxy",
			args:    []string{"-db", "-f", "config"},
			heading: "HAProxy",
			// Another thread may still count the last request as in progress. Then hash-balance-factor can choose
			// another node.
			complete: func(example string) string { return "global\n    nbthread 1\n" + example },
		},
	}
	for _, test := range tests {
		t.Run(test.program, func(t *testing.T) {
			t.Parallel()
			harness.Require(t, "choosing the node by user with "+test.program, test.program)
			balanced := startBalancedNodes(t, "Configure the gateway")
			example := documentedExample(t, "operate/load-balancer.md", test.heading, test.program)
			startProxy(t, balanced.addr, test.complete(balanced.adapt(example)), test.program, test.args...)

			checkLargeHeaders(t, balanced.addr)
			balanced.checkCallersKeepTheirNode()
		})
	}
}

// With the TCP example of docs/operate/load-balancer.md, the nodes get connections in turn, and learn the address of
// the client, which cannot forge it.
func TestLoadBalancerPassesTCP(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "several loopback addresses")
	harness.Require(t, "passing TCP with nginx", "nginx")

	const mainConfig = "daemon off;\nmaster_process off;\npid pid;\nerror_log stderr;\nevents {}\n"
	balanced := startBalancedNodes(t, "Pass TCP")
	example := documentedExample(t, "operate/load-balancer.md", "Pass TCP", "nginx")
	startProxy(t, balanced.addr, loadStreamModule()+mainConfig+balanced.adapt(example), "nginx", nginxArgs()...)

	countByNode := func() map[string]int {
		counts := map[string]int{}
		for range 30 {
			counts[balanced.request(caller{name: "a client", header: "Accept", value: "*/*", address: "127.0.1.1"})]++
		}
		return counts
	}

	if got, want := countByNode(), map[string]int{"0": 10, "1": 10, "2": 10}; !maps.Equal(got, want) {
		t.Errorf("the nodes have got the requests %v, want %v", got, want)
	}

	balanced.nodes[0].Stop()
	testutil.WaitUntilClosed(t, balanced.nodes[0].Addr)
	if got := countByNode(); got["1"]+got["2"] != 30 {
		t.Errorf("after node 0 has stopped, the nodes have got the requests %v, want all 30 on the others", got)
	}
}

// loadStreamModule returns the directive that loads nginx's stream module, or "" if it is built in. Debian has it in
// the package libnginx-mod-stream.
func loadStreamModule() string {
	options := testutil.Must(exec.Command("nginx", "-V").CombinedOutput())
	match := regexp.MustCompile(`--modules-path=(\S+).* --with-stream=dynamic`).FindSubmatch(options)
	if match == nil {
		return ""
	}
	return fmt.Sprintf("load_module %s/ngx_stream_module.so;\n", match[1])
}

// balancedNodes are three gateways and the address of the load balancer in front of them.
type balancedNodes struct {
	t       *testing.T
	addr    string
	nodes   []*harness.Node
	callers []caller

	requests int // sent so far
}

// caller is a client whose requests must all reach the same node.
type caller struct{ name, header, value, address string }

// startBalancedNodes starts three nodes as the page says below a heading, and makes 80 callers of each of four kinds.
// Each node names itself in the response header X-Node.
func startBalancedNodes(t *testing.T, heading string) *balancedNodes {
	t.Helper()
	const perKind = 80 // enough that each node has some of each kind, although the hashes differ in each run
	balanced := &balancedNodes{t: t, addr: testutil.Loopback(testutil.Ports(t, 1)[0])}

	keys := ""
	for i := range perKind {
		key := fmt.Sprintf("key-%d-of-the-tests", i)
		keys += fmt.Sprintf("  - {name: partner-%d, hash: \"sha256:%x\"}\n", i, sha256.Sum256([]byte(key)))
		token := harness.Token(t, fmt.Sprintf("user-%d", i))
		session := harness.Token(t, fmt.Sprintf("browser-%d", i))
		ip := fmt.Sprintf("127.0.1.%d", i+1)
		balanced.callers = append(balanced.callers,
			caller{name: fmt.Sprintf("user %d", i), header: "Authorization", value: "Bearer " + token},
			caller{name: fmt.Sprintf("browser %d", i), header: "Cookie", value: "theme=dark; session=" + session},
			caller{name: fmt.Sprintf("partner %d", i), header: "X-API-Key", value: key},
			caller{name: fmt.Sprintf("address %d", i), header: "Accept", value: "*/*", address: ip})
	}

	upstream := harness.StartUpstream(t)
	example := documentedExample(t, "operate/load-balancer.md", heading, "yaml")
	server := strings.NewReplacer(
		"server: {", `server: {host: 127.0.0.1, port: "${NODE_PORT}", drain_delay_ms: 0, `,
		"10.0.0.5", "127.0.0.1",
	).Replace(example)

	for i, port := range testutil.Ports(t, 3) { // no other test may get the port of the node that stops
		config := fmt.Sprintf(`%sadmin: off
jwt: {secret: %q}
jwt_cookie: session
api_keys:
%sroutes:
  - {path: "/*", upstream: %q, response_headers: {set: {X-Node: "%d"}}}
  - {path: "/login", upstream: %q}
`, server, harness.Secret, keys, upstream.URL, i, startLargeLogin(t))
		balanced.nodes = append(balanced.nodes, harness.Start(t, config, fmt.Sprint("NODE_PORT=", port)))
	}
	return balanced
}

// adapt returns an example of the page with the addresses of this test.
func (b *balancedNodes) adapt(example string) string {
	replacements := []string{
		"listen 80;", "listen " + b.addr + ";",
		"bind :80", "bind " + b.addr,
		"fail_timeout=1s", "fail_timeout=1h", // a node that nginx has taken out stays out until the test has noticed
	}
	for i, node := range b.nodes {
		replacements = append(replacements, fmt.Sprintf("10.0.0.1%d:8080", i+1), node.Addr)
	}
	return strings.NewReplacer(replacements...).Replace(example)
}

// checkCallersKeepTheirNode checks that the callers are spread over all nodes, and that a caller moves to another node
// only if its own has stopped.
func (b *balancedNodes) checkCallersKeepTheirNode() {
	b.t.Helper()
	before := b.nodeOfEach()

	// A stranger can provoke huge response headers, for example with a long URL in a redirect. That must not count as a
	// failure of the node.
	harness.Request(b.t, "GET", "http://"+b.addr+"/login?huge", "")
	for name, node := range b.nodeOfEach() {
		if node != before[name] {
			b.t.Errorf("%s has moved from node %s to node %s", name, before[name], node)
		}
	}

	const kinds = 4 // user, browser, partner and address
	used := map[string]bool{}
	for name, node := range before {
		kind, _, _ := strings.Cut(name, " ")
		used[kind+" on "+node] = true
	}
	if len(used) != kinds*len(b.nodes) {
		b.t.Errorf("got %v, want callers of each kind on each node", used)
	}

	const stopped = "0"
	b.nodes[0].Stop()
	testutil.WaitUntilClosed(b.t, b.nodes[0].Addr)
	for name, node := range b.nodeOfEach() {
		if node == stopped || (before[name] != stopped && before[name] != node) {
			b.t.Errorf("%s was on node %s, and is on node %s after the stop", name, before[name], node)
		}
	}
}

// nodeOfEach sends a request for each caller and returns the nodes that have answered. Callers with credentials change
// their address each time.
func (b *balancedNodes) nodeOfEach() map[string]string {
	b.t.Helper()
	nodes := map[string]string{}
	for _, c := range b.callers {
		b.requests++
		if c.address == "" {
			c.address = fmt.Sprintf("127.0.2.%d", b.requests%250+1)
		}
		nodes[c.name] = b.request(c)
	}
	return nodes
}

// request returns the node that has answered. It sends forged forwarding headers, and checks that the upstream gets
// none of them, but the real address.
func (b *balancedNodes) request(c caller) (node string) {
	b.t.Helper()
	req, err := http.NewRequestWithContext(b.t.Context(), http.MethodGet, "http://"+b.addr+"/orders", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	req.Header.Set(c.header, c.value)
	req.Header.Set("X-Forwarded-For", "203.0.113.9")
	for _, name := range []string{
		"X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Prefix", "X-Forwarded-Ssl", "X-Original-Host", "X-Host",
		"X-Url-Scheme", "X-Original-Url", "X-Rewrite-Url", "X-Script-Name", "SCRIPT_NAME",
	} {
		req.Header[name] = []string{"/forged"}
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.address)}}
	client := http.Client{
		Timeout:   testutil.Timeout,
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: dialer.DialContext},
	}
	resp, err := client.Do(req)
	if err != nil {
		b.t.Fatalf("%s: %v", c.name, err)
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	var seen echoserver.Answer
	if err != nil || resp.StatusCode != http.StatusOK || json.Unmarshal(body, &seen) != nil {
		b.t.Fatalf("%s: got status %d and %q, %v", c.name, resp.StatusCode, body, err)
	}

	if got := seen.Headers["X-Real-Ip"]; !slices.Equal(got, []string{c.address}) {
		b.t.Errorf("%s: the upstream learns the address %v, want %s", c.name, got, c.address)
	}
	if got := seen.Headers["X-Forwarded-For"]; len(got) != 1 || strings.Split(got[0], ",")[0] != c.address {
		b.t.Errorf("%s: the upstream learns the chain %v, want it to begin with %s", c.name, got, c.address)
	}
	for name, values := range seen.Headers {
		if slices.Contains(values, "/forged") {
			b.t.Errorf("%s: the upstream receives %s from the client", c.name, name)
		}
	}
	return resp.Header.Get("X-Node")
}
