package compose

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// documented returns the first command in a page of the documentation that starts with these words, without its
// comment. start is a regular expression.
func documented(t testing.TB, page, start string) string {
	t.Helper()
	text, err := os.ReadFile(harness.Path(page))
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile("(?m)(?:^|`)(" + start + "[^`#\n]*)").FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has no command that starts with %q", page, start)
	}
	return strings.TrimSpace(string(match[1]))
}

// testCommands runs the commands of the documentation that no other test of the stack runs.
func (s *stack) testCommands(t *testing.T) {
	const page = "docs/operate/compose.md"

	t.Run("create a token", func(t *testing.T) {
		// The command of the guide creates a token for alice. The upstream echoes the headers that it receives.
		command := documented(t, page, "docker compose exec -T gateway /gateway token")
		token := strings.TrimSpace(s.run(command))

		resp := harness.Request(t, "GET", s.URL+"/api/users/x", "", "Authorization", "Bearer "+token)

		if resp.Status != 200 || !strings.Contains(resp.Body, `"X-User-Id":["alice"]`) {
			t.Errorf("with the token %q: got status %d, want 200 and the user alice: %s", token, resp.Status, resp.Body)
		}
	})

	t.Run("show the cluster", func(t *testing.T) {
		harness.Require(t, "commands of the operations guide", "curl")
		blocks := harness.CommandBlocks(t, harness.Path(page), "Check the cluster")
		if len(blocks) == 0 {
			t.Fatalf("%s has no command that checks the cluster", page)
		}

		for _, block := range blocks {
			command := strings.ReplaceAll(block, "http://127.0.0.1:9901", s.adminURL)
			testutil.Eventually(t, "the documented command prints three members", func() bool {
				var cluster harness.Cluster
				return json.Unmarshal([]byte(s.run(command)), &cluster) == nil && len(cluster.Members) == 3
			})
		}
	})

	// The image of k6 is large, so this test only checks that the service exists.
	t.Run("run a load test", func(t *testing.T) {
		options, service, _ := strings.Cut(documented(t, page, "docker compose --profile"), " run --rm ")

		services := strings.Fields(s.run(options + " config --services"))

		if !slices.Contains(services, service) {
			t.Errorf("the services are %q, want also %q", services, service)
		}
	})
}

// testNginxReload replaces the configuration of nginx, as editors do.
func (s *stack) testNginxReload(t *testing.T) {
	s.replace("deploy/nginx/nginx.conf", "stream {", "stream { server { listen 7000; proxy_pass data; }")

	reload := documented(t, "docs/operate/compose.md", "docker compose exec nginx")
	s.run(strings.Replace(reload, " exec ", " exec -T ", 1)) // a test has no terminal

	testutil.Eventually(t, "nginx uses the new file", func() bool {
		return s.exec("nginx", "wget -qO /dev/null http://127.0.0.1:7000/ready && echo ok || true") == "ok"
	})
}
