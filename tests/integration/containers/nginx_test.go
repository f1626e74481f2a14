//go:build containers

package containers

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/wait"
	"go.yaml.in/yaml/v3"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Each party has a loopback address of its own.
const (
	local    = "127.0.0.1" // a real gateway, and the address from which nginx connects to it
	proxy    = "127.0.1.1" // a proxy in front of nginx
	stranger = "127.0.2.1"
	customer = "127.0.3.1"
)

// asInCompose runs nginx with the command, the user and the file systems that docker-compose.yml gives it. dir takes
// the place of deploy/nginx. It must precede other options that change the host configuration.
func asInCompose(t *testing.T, dir string) testcontainers.CustomizeRequestOption {
	t.Helper()

	var compose struct {
		Services map[string]struct {
			Command []string
			User    string
			Tmpfs   []string
		}
	}
	if err := yaml.Unmarshal(testutil.Must(os.ReadFile(harness.Path("docker-compose.yml"))), &compose); err != nil {
		t.Fatal(err)
	}
	service := compose.Services["nginx"]

	tmpfs := map[string]string{}
	for _, mount := range service.Tmpfs {
		path, options, _ := strings.Cut(mount, ":")
		tmpfs[path] = options
	}

	return func(req *testcontainers.GenericContainerRequest) error {
		for _, argument := range service.Command {
			req.Cmd = append(req.Cmd, strings.ReplaceAll(argument, "$$", "$")) // the escape of Compose
		}
		req.ConfigModifier = func(config *container.Config) { config.User = service.User }
		req.HostConfigModifier = func(config *container.HostConfig) {
			config.Binds = []string{dir + ":/etc/nginx:ro"}
			config.Tmpfs = tmpfs
			config.ReadonlyRootfs = true
			config.CapDrop = []string{"ALL"}
		}
		req.WaitingFor = wait.ForExec([]string{"test", "-s", "/run/nginx.pid"})
		return nil
	}
}

// port is one of the three ports that nginx passes on.
type port struct {
	number  string // in nginx.conf
	addr    string // on which nginx listens in the test
	gateway int    // on which all gateways listen in the test; they differ in their loopback addresses
}

// nginx is the load balancer of Docker Compose on this machine's loopback interface. The test controls its DNS.
type nginx struct {
	t                  *testing.T
	data, plain, admin port

	trustedProxies string // the variable TRUSTED_PROXIES; set it before start

	addresses atomic.Pointer[[]string] // of the name "nodes"
	dnsIsDown atomic.Bool              // queries get no answer

	containerID string
	startupLog  string // has warnings if this machine allows fewer file descriptors than nginx.conf asks for
}

// newNginx prepares an nginx for gateways with these IP addresses.
func newNginx(t *testing.T, addresses ...string) *nginx {
	t.Helper()
	testutil.RequireLinux(t, "containers on the network of the host")

	newPort := func(number string) port {
		free := testutil.Ports(t, 2)
		return port{number: number, addr: testutil.Loopback(free[0]), gateway: free[1]}
	}
	n := &nginx{t: t, data: newPort("8080"), plain: newPort("8081"), admin: newPort("9901")}
	n.resolveTo(addresses...)
	return n
}

func (n *nginx) ports() []port { return []port{n.data, n.plain, n.admin} }

// resolveTo changes the addresses of the name "nodes".
func (n *nginx) resolveTo(addresses ...string) { n.addresses.Store(&addresses) }

// start returns when nginx has looked up the gateways. changes are pairs of old and new text in nginx.conf.
func (n *nginx) start(changes ...string) {
	n.t.Helper()
	resolver, lookups := n.startDNS()

	changes = append(changes, "127.0.0.11", resolver)
	for _, port := range n.ports() {
		changes = append(changes,
			"listen "+port.number, "listen "+port.addr,
			"nodes:"+port.number, fmt.Sprint("nodes:", port.gateway))
	}

	started := harness.StartContainer(n.t, harness.ComposeImage("nginx"),
		asInCompose(n.t, writeNginxConfig(n.t, changes)),
		harness.WithHostNetwork(),
		testcontainers.WithEnv(map[string]string{"TRUSTED_PROXIES": n.trustedProxies}))
	n.containerID = started.GetContainerID()

	// nginx asks again only when it has the first answer.
	testutil.Eventually(n.t, "nginx has looked up the gateways", func() bool { return lookups.Load() >= 2 })
	n.startupLog = n.log()
}

// writeNginxConfig returns a directory with a changed copy of nginx.conf.
func writeNginxConfig(t *testing.T, changes []string) (dir string) {
	t.Helper()
	text := string(testutil.Must(os.ReadFile(harness.Path("deploy/nginx/nginx.conf"))))
	for change := range slices.Chunk(changes, 2) {
		if !strings.Contains(text, change[0]) {
			t.Fatalf("nginx.conf does not contain %q, which this test replaces", change[0])
		}
		text = strings.ReplaceAll(text, change[0], change[1])
	}

	// nginx runs as another user, who must be able to read the file whatever the umask is.
	dir = t.TempDir()
	file := filepath.Join(dir, "nginx.conf")
	if err := cmp.Or(os.WriteFile(file, []byte(text), 0o600), os.Chmod(file, 0o644), os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// log returns what nginx has written since it has started.
func (n *nginx) log() string {
	n.t.Helper()
	return strings.TrimSpace(strings.TrimPrefix(harness.Docker(n.t, "logs", n.containerID), n.startupLog))
}

// waitForLog waits until nginx has written a text, and returns the lines of its log.
func (n *nginx) waitForLog(text string) []string {
	n.t.Helper()
	testutil.Eventually(n.t, "nginx logs "+text, func() bool { return strings.Contains(n.log(), text) })
	return strings.Split(n.log(), "\n")
}

// startDNS answers every query with the current addresses. It returns its own address, and a count of its answers.
func (n *nginx) startDNS() (addr string, answers *atomic.Int32) {
	conn := testutil.Must(net.ListenPacket("udp", "127.0.0.1:0"))
	n.t.Cleanup(func() { _ = conn.Close() })
	answers = new(atomic.Int32)

	go func() {
		packet := make([]byte, 512)
		for {
			size, client, err := conn.ReadFrom(packet)
			if err != nil {
				return
			}
			var message dnsmessage.Message
			if err := message.Unpack(packet[:size]); err != nil || n.dnsIsDown.Load() {
				continue
			}

			message.Response = true
			for _, address := range *n.addresses.Load() {
				message.Answers = append(message.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: message.Questions[0].Name, Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.AResource{A: netip.MustParseAddr(address).As4()},
				})
			}
			_, _ = conn.WriteTo(testutil.Must(message.Pack()), client) // nginx asks again
			answers.Add(1)
		}
	}()
	return conn.LocalAddr().String(), answers
}

// startGateway starts a real gateway at the address [local], which trusts the same proxies as in docker-compose.yml.
// serverKeys are added to its server section. Its upstream responds with the client's address and scheme, except that
// /download never ends.
func (n *nginx) startGateway(serverKeys ...string) *harness.Node {
	n.t.Helper()
	upstream := harness.StartUpstream(n.t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		_, err := fmt.Fprint(w, r.Header.Get("X-Real-IP"), " ", r.Header.Get("X-Forwarded-Proto"))
		for r.URL.Path == "/download" && err == nil {
			_, err = w.Write(make([]byte, 32<<10))
		}
	})

	serverKeys = append(serverKeys,
		"drain_delay_ms: 0",
		fmt.Sprint("http_port: ", n.plain.gateway),
		"http_redirect: false",
		"proxy_protocol: true",
		"trusted_proxies: ["+local+", "+n.trustedProxies+"]")

	return harness.Start(n.t, harness.Config{
		Port:      n.data.gateway,
		AdminPort: n.admin.gateway,
		Server:    strings.Join(serverKeys, ", "),
		Upstream:  upstream.URL,
		Sections:  `routes: [{path: "/*", upstream: "${UPSTREAM}", max_body_bytes: 1024}]`,
	}.YAML())
}

// dial opens a connection to nginx from a loopback address. It stays open until the test ends.
func (p port) dial(t *testing.T, from string) net.Conn {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := dialer.DialContext(t.Context(), "tcp", p.addr)
	if err != nil {
		t.Fatalf("port %s: %v", p.number, err)
	}
	t.Cleanup(func() { _ = conn.Close() })

	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
	return conn
}

// send sends the text of a request on a new connection, which stays open. The status is 0 if there is no response.
func (p port) send(t *testing.T, from, request string) (status int, body string) {
	t.Helper()
	conn := p.dial(t, from)
	_, _ = io.WriteString(conn, request) // if this fails, so does the read
	return readResponse(conn)
}

// readResponse returns the status 0 and the text of the error if there is no complete response.
func readResponse(conn net.Conn) (status int, body string) {
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(text)
}
