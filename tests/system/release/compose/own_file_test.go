package compose

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// limitedRoute answers 503 if Redis is too slow on a busy machine, so a local decision cannot change the count.
const limitedRoute = `  - path: "/limited"
    upstream: "http://public-service:8080"
    rate_limit: {rate: 10, per: day, strict: true, on_redis_down: closed}
`

// passAllVariables is the line of .env with which a change of that file concerns the gateways.
const passAllVariables = "GATEWAY_ENV_FILE=.env\n"

// testOwnFile starts a project whose config.yaml says nothing about Redis, the cluster, nginx or the admin port.
func testOwnFile(t *testing.T) {
	description, err := os.ReadFile("testdata/first-description.yaml")
	if err != nil {
		t.Fatal(err)
	}

	s := newStack(t, "ownfiletest", 2)
	s.write("config.yaml", string(description)+limitedRoute)
	s.write(".env", passAllVariables)
	s.compose("up", "--build", "-d", "public-service", "nginx")
	s.scale(3)
	s.waitForNginx()

	s.testMembers(t)
	testutil.Eventually(t, "the cluster page has three nodes", func() bool { return len(s.cluster(t).Members) == 3 })

	s.checkLimitOfTen(t)

	var seen echoserver.Answer
	harness.Request(t, "GET", s.URL+"/api/public/x", "").JSON(t, &seen)
	client := seen.Headers["X-Real-Ip"]
	if len(client) != 1 || client[0] == s.subnet+"255.10" {
		t.Errorf("the upstream sees the client %v, want an address other than nginx's", client)
	}

	log := docker(t, "logs", s.containers("gateway")[0])
	if !strings.Contains(log, `"redis.addrs":"REDIS_ADDR"`) || strings.Contains(log, adminToken) {
		t.Errorf("want the names of the variables in the log, and no secret:\n%s", log)
	}
}

func (s *stack) checkLimitOfTen(t *testing.T) {
	t.Helper()

	statuses := map[int]int{}
	testutil.Eventually(t, "each of three gateways has refused a request", func() bool {
		for range 30 {
			statuses[harness.Request(t, "GET", s.URL+"/limited", "").Status]++
		}
		return len(s.query(t, `http_requests_total{route="/limited",status="4xx"} > 0`)) == 3
	})

	// Redis may have counted a request whose call timed out.
	admitted := statuses[http.StatusOK]
	if admitted > 10 || admitted+statuses[http.StatusServiceUnavailable] < 10 {
		t.Errorf("got the statuses %v, want 200 ten times", statuses)
	}
}
