package framing

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var (
	seeds     = flag.Int("seeds", testutil.Size(1000, 3000), "`number` of generated connections")
	firstSeed = flag.Uint64("first-seed", 1, "the seed of the first one")
	against   = flag.String("against", "", "absolute `path` of another gateway, to compare this one with")
)

// These limits of the node are in bytes.
const (
	maxHeaderBytes = 4096
	smallBodyLimit = 20_000
	largeBodyLimit = 300_000
)

// route is where a generated request goes.
type route struct {
	prefix       string
	maxBodyBytes int
	isProxied    bool
	status       int // of the gateway's own response, unless isProxied
}

// dataRoutes are the routes of [config]. Those with an upstream are listed twice, to get half of all requests.
var dataRoutes = []route{
	{prefix: "/buffered", maxBodyBytes: smallBodyLimit, isProxied: true},
	{prefix: "/buffered", maxBodyBytes: smallBodyLimit, isProxied: true},
	{prefix: "/streamed", maxBodyBytes: largeBodyLimit, isProxied: true},
	{prefix: "/streamed", maxBodyBytes: largeBodyLimit, isProxied: true},
	{prefix: "/private", maxBodyBytes: smallBodyLimit, status: 401},
	{prefix: "/moved", maxBodyBytes: smallBodyLimit, status: 308},
	{prefix: "/fixed", maxBodyBytes: smallBodyLimit, status: 200},
	{prefix: "/nowhere", maxBodyBytes: smallBodyLimit, status: 404},
}

// config has no breaker, no short timeout and no effective limit on 401s, so that a response depends neither on other
// connections nor on time.
func config() string {
	file := nodetest.ConfigFile(fmt.Sprintf(`
log: {access: "off"}
defaults:
  max_body_bytes: %d
  timeout_ms: 60000
  breaker: off
  connections: {connect_timeout_ms: 60000}
routes:
  - {path: "/buffered/*", upstream: "${UPSTREAM}"}
  - {path: "/streamed/*", upstream: "${UPSTREAM}", stream_requests: true, max_body_bytes: %d}
  - {path: "/private/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {rps: 100000, key_by: ip}}
  - {path: "/moved/*", redirect: "https://example.com/"}
  - {path: "/fixed/*", respond: {body: fixed}}
`, smallBodyLimit, largeBodyLimit), fmt.Sprint("max_header_bytes: ", maxHeaderBytes))

	return strings.Replace(file, "admin: {", "admin: {allowed_hosts: [a], ", 1)
}

// generateAll returns the scripts that the flags select.
func generateAll(routes []route) []script {
	scripts := make([]script, *seeds)
	for i := range scripts {
		scripts[i] = generate(*firstSeed+uint64(i), routes)
	}
	return scripts
}

// outcome is what the clients and the upstream of a gateway have received.
type outcome struct {
	transcripts []transcript // one for each script
	arrivals    []arrival
	upstream    string // its address
}

// port returns the address to which the scripts are sent.
type port func(*harness.Node) string

func dataPort(node *harness.Node) string  { return node.Addr }
func adminPort(node *harness.Node) string { return node.Admin }

// run starts a gateway, plays the scripts, and stops it. program is a binary, or "" for the code under test.
func run(t *testing.T, program string, to port, scripts []script) outcome {
	t.Helper()
	upstream := startUpstream(t)
	addr := upstream.listener.Addr().String()
	node := startGateway(t, program, "UPSTREAM=http://"+addr)

	transcripts := playAll(to(node), scripts)

	node.Stop()
	upstream.stop()
	return outcome{transcripts: transcripts, arrivals: upstream.arrivals, upstream: addr}
}

func startGateway(t *testing.T, program string, env ...string) *harness.Node {
	t.Helper()
	if program == "" {
		return harness.Start(t, config(), env...)
	}

	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(config()), 0o600); err != nil {
		t.Fatal(err)
	}
	return harness.StartProgram(t, program, path, env...)
}

// playAll plays several scripts at a time, so that they share the gateway's buffers and upstream connections.
func playAll(addr string, scripts []script) []transcript {
	transcripts := make([]transcript, len(scripts))
	permits := make(chan struct{}, 32)

	var playing sync.WaitGroup
	for i, s := range scripts {
		permits <- struct{}{}
		playing.Go(func() {
			transcripts[i] = play(addr, s)
			<-permits
		})
	}
	playing.Wait()
	return transcripts
}
