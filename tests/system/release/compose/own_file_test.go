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

// testOwnFile starts a project whose config.yaml says nothing about Redis, the cluster, nginx or the admin port. Its
// three gateways must still form one cluster.
func testOwnFile(t *testing.T) {
	description, err := os.ReadFile("testdata/first-description.yaml")
	if err != nil {
		t.Fatal(err)
	}

	stack := newStack(t, "ownfiletest", 2)
	stack.write("config.yaml", string(description)+limitedRoute)
	stack.replace("config.yaml", "server: {", "server: {trusted_proxies: [192.0.2.1], ") // which leaves out nginx
	stack.write(".env", passAllVariables)
	stack.compose("up", "--build", "-d", "public-service", "nginx")
	stack.scale(3)
	stack.waitForNginx()

	// The variables of docker-compose.yml supply what the file leaves out: gossip, the admin port and Redis.
	stack.testMembers(t)
	testutil.Eventually(t, "the cluster page has three nodes", func() bool {
		return len(stack.cluster(t).Members) == 3
	})
	stack.checkLimitOfTen(t)

	// They also keep nginx a trusted proxy.
	var seen echoserver.Answer
	harness.Request(t, "GET", stack.URL+"/api/public/x", "").JSON(t, &seen)
	client := seen.Headers["X-Real-Ip"]
	if len(client) != 1 || client[0] == stack.nginxIP() {
		t.Errorf("the upstream sees the client %v, want an address other than nginx's", client)
	}

	// The log says which settings come from variables, without showing a secret.
	log := docker(t, "logs", stack.containers("gateway")[0])
	if !strings.Contains(log, `"redis.addrs=$REDIS_ADDR"`) {
		t.Errorf("the log does not say that redis.addrs comes from REDIS_ADDR:\n%s", log)
	}
	if strings.Contains(log, adminToken) {
		t.Errorf("the log contains the admin token:\n%s", log)
	}
}

// checkLimitOfTen checks that three gateways together admit the ten requests of [limitedRoute], and not ten each.
func (s *stack) checkLimitOfTen(t *testing.T) {
	t.Helper()

	statuses := map[int]int{}
	testutil.Eventually(t, "each of three gateways has refused a request", func() bool {
		for range 30 {
			statuses[harness.Request(t, "GET", s.URL+"/limited", "", "Connection", "close").Status]++
		}
		return len(s.query(t, `http_requests_total{route="/limited",status="4xx"} > 0`)) == 3
	})

	// Never more than ten. Fewer only with 503s: Redis may have counted a request whose call timed out.
	admitted := statuses[http.StatusOK]
	if admitted > 10 || admitted+statuses[http.StatusServiceUnavailable] < 10 {
		t.Errorf("got the statuses %v, want 200 ten times", statuses)
	}
}
