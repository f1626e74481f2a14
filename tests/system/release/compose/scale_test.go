package compose

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testScaleCommand goes from three gateways to five and back with `docker compose scale`, and runs `up` in between. The
// two commands must agree that the running gateways are up to date. No request may fail.
func (s *stack) testScaleCommand(t *testing.T) {
	scaleUp := documented(t, composeGuide, "docker compose scale gateway=5")
	scaleDown := strings.Replace(scaleUp, "=5", "=3", 1)

	// Ask a gateway that stays. nginx can drop a connection to the admin port while the addresses change, because a
	// stopping gateway only takes its data port out of the rotation.
	clusterURL := "http://" + s.address(s.containers("gateway")[0]) + ":9901/cluster"
	waitForMembers := func(want int) {
		testutil.Eventually(t, "the cluster has all gateways", func() bool {
			var cluster harness.Cluster
			harness.Request(t, "GET", clusterURL, "", "Authorization", "Bearer "+adminToken).JSON(t, &cluster)
			return len(cluster.Members) == want
		})
	}

	load := harness.Load{
		Method:         http.MethodPost,
		URLs:           []string{s.URL + "/api/users/x"},
		Rate:           60,
		Token:          harness.Token(t, "ann"),
		NewConnections: true,
	}

	results := during(t, load, func() {
		s.keepingGateways(func() {
			s.run(scaleUp)
			waitForMembers(5)

			s.keepingGateways(func() { s.scale(5) })

			s.run(scaleDown)
			waitForMembers(3)
		})
	})

	if len(results) == 0 || results.Count(http.StatusOK) != len(results) {
		t.Errorf("%d of %d requests got status 200, want all: %+v",
			results.Count(http.StatusOK), len(results), results.Failed())
	}
	t.Logf("%d requests in %s", len(results), results.Duration())
}
