package compose

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testOwnService follows the guide from the demo to an upstream in a container, and to one on the Docker host.
func (s *stack) testOwnService(t *testing.T) {
	harness.Require(t, "commands of the operations guide", "curl")
	const page = "docs/operate/compose.md"
	blocks := harness.CommandBlocks(t, harness.Path(page), "Add your own service")
	if len(blocks) != 2 {
		t.Fatalf("got the commands %q, want a block that starts the service and one that sends a request", blocks)
	}
	start := blocks[0]
	request := strings.Replace(blocks[1], "http://127.0.0.1:8080", s.URL, 1)

	// The host's address is another variable, so that one rolling restart serves both cases.
	hostPort := serveOnHost(t, "from the host")
	hostVariable := "HOST_" + strings.Replace(documented(t, page, "SHOP_URL=http://host"), ":9000", ":"+hostPort, 1)

	// The guide's first table offers ADMIN_PORT, which must not move the port inside the containers.
	s.write(".env", documentedFile(t, page, ".env")+hostVariable+"\nADMIN_PORT=19901\n")
	s.write("docker-compose.override.yml", documentedFile(t, page, "docker-compose.override.yml"))
	s.replace("docker-compose.override.yml", "context: .", "context: "+buildContext())
	s.run("set -e\n" + start)

	// The guide's route leads to the echo service, which answers with the path of the guide's request.
	s.replace("config.yaml", "\nroutes:\n", "\nroutes:\n"+documentedFile(t, page, "config.yaml"))
	testutil.Eventually(t, "the service in the container responds", func() bool {
		return strings.Contains(s.run(request), `"path":"/cart"`)
	})

	s.replace("config.yaml", "${SHOP_URL}", "${HOST_SHOP_URL}")
	testutil.Eventually(t, "the service on the host responds", func() bool { return s.run(request) == "from the host" })

	// nginx still reaches the admin ports, in spite of ADMIN_PORT.
	testutil.Eventually(t, "the admin port shows three nodes", func() bool { return len(s.cluster(t).Members) == 3 })
}

// documentedFile returns the code block with this title.
func documentedFile(t testing.TB, page, title string) string {
	t.Helper()
	text, err := os.ReadFile(harness.Path(page))
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`(?s)title="` + regexp.QuoteMeta(title) + "\"\n(.*?)```").FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has no block with the title %s", page, title)
	}
	return string(match[1])
}

// dockerHostIP returns the address of Docker's default bridge, which containers know as host.docker.internal.
func dockerHostIP(t testing.TB) string {
	t.Helper()
	bridge, err := net.InterfaceByName("docker0")
	if err != nil {
		harness.NotRun(t, "servers on the Docker host", "no interface docker0")
	}
	addrs, err := bridge.Addrs()
	if err != nil || len(addrs) == 0 {
		t.Fatalf("docker0 has no address: %v", err)
	}
	ip, _, _ := strings.Cut(addrs[0].String(), "/")
	return ip
}

// serveOnHost starts a server on the Docker host, and returns its port.
func serveOnHost(t *testing.T, body string) string {
	t.Helper()
	listener, err := net.Listen("tcp", net.JoinHostPort(dockerHostIP(t), "0"))
	if err != nil {
		t.Fatal(err)
	}

	server := &httptest.Server{
		Listener: listener,
		Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, body)
		})},
	}
	server.Start()
	t.Cleanup(server.Close)
	return server.URL[strings.LastIndex(server.URL, ":")+1:]
}
