package compose

import (
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testKill kills a gateway and removes it. Only requests that it is processing may fail.
func (s *stack) testKill(t *testing.T) {
	gateway := s.containers("gateway")[0]
	var before, after time.Time
	load := harness.Load{URLs: []string{s.URL + "/api/users/x"}, Rate: 60, Token: harness.Token(t, "ann")}
	results := during(t, load, func() {
		before = time.Now()
		docker(t, "kill", gateway)
		after = time.Now()
		docker(t, "rm", gateway)
		next := load
		next.Count = 60
		if got := next.Run(t.Context()); got.Count(http.StatusOK) != len(got) {
			t.Errorf("after the gateway was killed, these requests failed: %+v", got.Failed())
		}
	})
	for _, r := range results {
		if r.Status != http.StatusOK && (r.Sent.After(after) || r.Sent.Add(r.Took).Before(before)) {
			t.Errorf("a request failed that was not in progress when the gateway was killed: %+v", r)
		}
	}
	t.Logf("%d of %d requests failed, the slowest took %s", len(results.Failed()), len(results), results.Slowest().Took)
}

// testNewAddress connects a gateway to its network again, with another address.
func (s *stack) testNewAddress(t *testing.T) {
	gateways := s.containers("gateway")
	network := s.project + "_default"
	address := s.subnet + "254.1"
	docker(t, "network", "disconnect", network, gateways[0])
	docker(t, "network", "connect", "--alias", "gateway", "--ip", address, network, gateways[0])
	connected := time.Now()
	joined := regexp.MustCompile(`"address":"` + address + `:.*"node joined"`)
	testutil.Eventually(t, "it joins the others with the new address", func() bool {
		return joined.MatchString(docker(t, "logs", gateways[1])) && joined.MatchString(docker(t, "logs", gateways[2]))
	})
	t.Logf("the others know the new address after %s", time.Since(connected))
}
