package compose

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testBehindProxy starts the stack with a company's proxy in Docker's configuration. Such a proxy cannot reach the
// containers. This one refuses all connections, so whatever a container sends to it is lost.
func testBehindProxy(t *testing.T) {
	const proxy = "http://127.0.0.1:3128"
	stack := newStack(t, "gatewayproxy", 1)
	stack.env = append(stack.env, "DOCKER_CONFIG="+dockerConfigWithProxy(t, proxy))
	stack.startWithJaeger()

	// Both the gateway and the upstream deliver their spans.
	harness.Request(t, "GET", stack.URL+"/api/public/x", "", "X-Request-ID", "inside")
	stack.waitForSpans(t, `{"gateway.request_id": "inside"}`,
		"api-gateway GET", "api-gateway GET /api/public/*", "public-service GET")

	// In tests, Docker runs some health checks only once an hour, so run them here.
	for _, service := range []string{"nginx", "gateway", "users-service", "redis", "prometheus"} {
		testutil.Eventually(t, service+" is healthy", func() bool { return stack.passesHealthCheck(service) })
	}

	// The gateway still needs the proxy for HTTPS to the internet.
	variables := docker(t, "inspect", "--format", "{{.Config.Env}}", stack.containers("gateway")[0])
	for _, want := range []string{"HTTPS_PROXY=" + proxy, "NO_PROXY=localhost,127.0.0.1"} {
		if !strings.Contains(variables, want) {
			t.Errorf("the gateway has the variables %s, want %s", variables, want)
		}
	}
}

// TestNoServiceUsesHTTPProxy also checks the services that no test starts: Grafana and k6 call others over HTTP.
func TestNoServiceUsesHTTPProxy(t *testing.T) {
	t.Parallel()
	requireDocker(t)

	for name, service := range renderedServices(t) {
		if service.NetworkMode == "none" {
			continue
		}
		for _, variable := range []string{"HTTP_PROXY", "http_proxy"} {
			if value := service.Environment[variable]; value != "" {
				t.Errorf(`%s: %s is %v, want ""`, name, variable, value)
			}
		}
	}
}

// dockerConfigWithProxy returns a directory for DOCKER_CONFIG. It has this machine's settings, and the proxy.
func dockerConfigWithProxy(t *testing.T, proxy string) string {
	t.Helper()
	original := cmp.Or(os.Getenv("DOCKER_CONFIG"), filepath.Join(os.Getenv("HOME"), ".docker"))

	// Docker finds its engine and Compose in these directories, if they exist.
	dir := t.TempDir()
	for _, name := range []string{"contexts", "cli-plugins"} {
		if err := os.Symlink(filepath.Join(original, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	settings := map[string]any{}
	text, err := os.ReadFile(filepath.Join(original, "config.json"))
	if err == nil {
		err = json.Unmarshal(text, &settings)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}

	settings["proxies"] = map[string]any{
		"default": map[string]string{"httpProxy": proxy, "httpsProxy": proxy, "noProxy": "localhost,127.0.0.1"},
	}
	text = testutil.Must(json.Marshal(settings))
	if err := os.WriteFile(filepath.Join(dir, "config.json"), text, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// passesHealthCheck runs the command of a service's health check in its container.
func (s *stack) passesHealthCheck(service string) bool {
	s.t.Helper()
	container := s.containers(service)[0]
	test := docker(s.t, "inspect", "--format", `{{join .Config.Healthcheck.Test " "}}`, container)
	command := strings.Fields(strings.TrimPrefix(test, "CMD "))

	return exec.Command("docker", append([]string{"exec", container}, command...)...).Run() == nil
}
