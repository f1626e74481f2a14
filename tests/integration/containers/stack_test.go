//go:build containers

package containers

import (
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/network"
	"github.com/testcontainers/testcontainers-go/wait"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	adminToken = "a-token-that-only-this-test-uses-0123"
	configPath = "/etc/gateway/config.yaml"
)

// stack is three gateways behind nginx, with Redis and an upstream, on a network of their own.
type stack struct {
	t       *testing.T
	network *testcontainers.DockerNetwork

	nginx      string // is the URL of the load balancer
	nginxIP    string // is the load balancer's address in the network; empty: there is none
	upstreamIP string // is the upstream's address in the network
	redis      testcontainers.Container
	gateways   []testcontainers.Container
	nodes      []*harness.Node // are the same gateways, for requests that bypass nginx
}

// newStack returns a network without containers.
func newStack(t *testing.T) *stack {
	t.Helper()
	harness.RequireContainers(t)

	private, err := network.New(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	testcontainers.CleanupNetwork(t, private)
	return &stack{t: t, network: private}
}

// startStack returns when the gateways have formed a cluster and use Redis, and nginx knows all of them. config must
// have the route /ping.
func startStack(t *testing.T, config string) *stack {
	t.Helper()
	s := newStack(t)
	gatewayImage := buildImage(t, "gateway")
	echoImage := buildImage(t, "echo")

	s.startRedis()
	s.startUpstream(echoImage)
	s.startNginx() // before the gateways, which must know its address
	for range 3 {
		s.startGateway(gatewayImage, config)
	}
	harness.WaitForMembers(t, s.nodes)
	harness.WaitForRedis(t, s.nodes...)
	s.waitForNginx()
	return s
}

// buildImage builds a stage of the Dockerfile. The image is kept, so that the next run finds its layers.
func buildImage(t *testing.T, stage string) string {
	t.Helper()
	image := "gateway-integration-test:" + stage
	harness.Docker(t, "build", "-f", harness.Path("deploy/Dockerfile"), "--target", stage, "-t", image,
		"--build-arg", "GOPROXY", "--build-arg", "GO_IMAGE", harness.Path("."))
	return image
}

// start runs a container that the others reach under a name.
func (s *stack) start(name, image string, options ...testcontainers.ContainerCustomizer) testcontainers.Container {
	s.t.Helper()
	return harness.StartContainer(s.t, image, append(options, network.WithNetwork([]string{name}, s.network))...)
}

// startRedis runs the container "redis".
func (s *stack) startRedis() {
	s.t.Helper()
	s.redis = s.start("redis", harness.ComposeImage("redis"),
		testcontainers.WithCmd("redis-server", "--protected-mode", "no"),
		harness.WithPort("6379/tcp", testutil.Ports(s.t, 1)[0]),
		testcontainers.WithWaitStrategy(wait.ForLog("Ready to accept connections")))
}

// startUpstream runs the container "upstream", and records its address.
func (s *stack) startUpstream(image string) {
	s.t.Helper()
	upstream := s.start("upstream", image,
		harness.WithPort("8080/tcp", testutil.Ports(s.t, 1)[0]),
		testcontainers.WithWaitStrategy(wait.ForHTTP("/health").WithPort("8080/tcp")))
	s.upstreamIP = s.addressOf(upstream)
}

// addressOf returns the IP address of a container in the network.
func (s *stack) addressOf(container testcontainers.Container) string {
	s.t.Helper()
	ip, err := container.ContainerIP(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	return ip
}

// startGateway wires a gateway with the variables that docker-compose.yml uses.
func (s *stack) startGateway(image, config string) {
	s.t.Helper()
	ports := testutil.Ports(s.t, 2)
	gateway := s.start("nodes", image, // the name that nginx looks up
		testcontainers.WithEnv(map[string]string{
			"ADMIN_HOST":         "0.0.0.0",
			"ADMIN_TOKEN":        adminToken,
			"REDIS_ADDR":         "redis:6379",
			"CLUSTER_BIND":       "0.0.0.0:7946",
			"CLUSTER_JOIN":       "nodes:7946",
			"CLUSTER_SECRET_KEY": "a-gossip-key-that-only-this-test-uses",
			"PROXY_PROTOCOL":     strconv.FormatBool(s.nginxIP != ""),
			"TRUSTED_PROXIES":    s.nginxIP,
		}),
		testcontainers.WithFiles(testcontainers.ContainerFile{
			Reader:            strings.NewReader(config),
			ContainerFilePath: configPath,
			FileMode:          0o644,
		}),
		harness.WithPort("8080/tcp", ports[0]),
		harness.WithPort("9901/tcp", ports[1]),
		testcontainers.WithWaitStrategy(wait.ForHTTP("/ready").WithPort("8080/tcp")))

	node := &harness.Node{Addr: testutil.Loopback(ports[0]), Admin: testutil.Loopback(ports[1]), Token: adminToken}
	s.gateways = append(s.gateways, gateway)
	s.nodes = append(s.nodes, node.For(s.t))
}

// startNginx uses the configuration that docker-compose.yml mounts.
func (s *stack) startNginx() {
	s.t.Helper()
	port := testutil.Ports(s.t, 1)[0]
	balancer := s.start("nginx", harness.ComposeImage("nginx"),
		asInCompose(s.t, harness.Path("deploy/nginx")),
		harness.WithPort("8080/tcp", port))

	s.nginx = "http://" + testutil.Loopback(port)
	s.nginxIP = s.addressOf(balancer)
}

// waitForNginx returns when nginx has passed a connection to each gateway.
func (s *stack) waitForNginx() {
	s.t.Helper()
	client := harness.Client{Timeout: testutil.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	for _, node := range s.nodes {
		testutil.Eventually(s.t, "nginx knows "+node.Addr, func() bool {
			_, _ = client.Send(s.t.Context(), "GET", s.nginx+"/ping", "") // fails until nginx knows a gateway
			return node.Metrics().Sum("http_requests_total", `route="/ping"`) > 0
		})
	}
}

// send sends requests through nginx, one after the other, and counts the responses by status. Each request has a new
// connection, so the gateways get them in turn.
func (s *stack) send(t *testing.T, requests int, path string) map[int]int {
	t.Helper()
	statuses := map[int]int{}
	for range requests {
		statuses[harness.Request(t, "GET", s.nginx+path, "").Status]++
	}
	return statuses
}
