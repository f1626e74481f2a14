package compose

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The image needs no volume option, even with a read-only root file system and another user.
func testStateOfImage(t *testing.T, image string) {
	t.Helper()
	container := docker(t, "run", "-d", "--network", "none", "--read-only", "--user", "1234",
		"-e", "JWT_SECRET="+harness.Secret, "-e", "ADMIN_TOKEN="+adminToken, "-e", "GATEWAY_ENV=development", image)
	t.Cleanup(func() { docker(t, "rm", "--force", "--volumes", container) })
	waitForAdminPort := func() {
		testutil.Eventually(t, "the admin port responds", func() bool {
			return exec.Command("docker", "exec", container, "/gateway", "keys", "list").Run() == nil
		})
	}

	waitForAdminPort()
	docker(t, "exec", container, "/gateway", "keys", "add", "customer")

	docker(t, "restart", "-t", "0", container)
	waitForAdminPort()

	if keys := docker(t, "exec", container, "/gateway", "keys", "list"); !strings.Contains(keys, "customer") {
		t.Errorf("after a restart, got the API keys %q, want customer", keys)
	}
}

// All containers are killed, and Redis loses its data. New containers must find everything on the gateways' volume.
func TestStateOutlastsAllContainersAndRedis(t *testing.T) {
	requireDocker(t)
	s := newStack(t, "statetest", 2)
	s.write("config.yaml", `
otel: off
redis: {timeout_ms: 1000}
routes:
  - {path: "/keys", auth_required: true, issuers: [api_keys], respond: {body: "{user}"}}
`)
	start := func() {
		s.compose("up", "--build", "-d", "--scale", "gateway=3", "redis", "gateway", "nginx")
		s.waitForNginx()
		testutil.Eventually(t, "three gateways form a cluster", func() bool { return len(s.cluster(t).Members) == 3 })
	}
	gateway := func(args ...string) string {
		return docker(t, append([]string{"exec", s.containers("gateway")[0], "/gateway"}, args...)...)
	}
	addKey := func(name string) string {
		body := `{"name": "` + name + `"}`
		var added struct{ Key string }
		harness.Request(t, "POST", s.adminURL+"/keys", body, "Authorization", "Bearer "+adminToken).JSON(t, &added)
		return added.Key
	}

	start()
	key := addKey("customer")
	blockedKey := addKey("abuser")
	gateway("blocks", "add", "--user", "key:abuser", "--for", "1h")

	docker(t, append([]string{"kill"}, s.allContainers()...)...)
	s.compose("down")
	docker(t, "volume", "rm", s.project+"_redis-data")
	start()

	for _, container := range s.containers("gateway") {
		testutil.Eventually(t, "a gateway has the API keys", func() bool {
			return strings.Contains(docker(t, "exec", container, "/gateway", "keys", "list"), "customer")
		})
	}
	status := func(key string) int {
		return harness.Request(t, "GET", s.URL+"/keys", "", "Authorization", "Bearer "+key).Status
	}
	testutil.Eventually(t, "the API key is accepted", func() bool { return status(key) == http.StatusOK })
	testutil.Eventually(t, "the block holds", func() bool { return status(blockedKey) == http.StatusForbidden })
}
