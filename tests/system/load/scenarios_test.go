package load

import (
	"encoding/json"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// limit is a rate limit in scenarios.json.
type limit struct{ RPS, Burst float64 }

// scenarios is the part of scenarios.json that must fit config.yaml.
type scenarios struct {
	Limits    map[string]limit
	Scenarios map[string]struct {
		Targets []struct {
			Path  string
			Limit string  // a key of Limits
			Users float64 // each has its own limit; 0: the requests are anonymous
			Share float64 // the rate of requests, as a fraction of the limit
		}
	}
}

// readScenarios reads tests/load/scenarios.json, from which the k6 scripts take their load.
func readScenarios(t *testing.T) (s scenarios) {
	t.Helper()
	text, err := os.ReadFile(harness.Path("tests/load/scenarios.json"))
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// loadConfig loads a configuration file without environment variables, so that its defaults apply.
func loadConfig(t *testing.T, path string) *config.Config {
	t.Helper()
	c, err := config.Load(path, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// The scripts calculate their load from a copy of the limits in config.yaml, which must not get out of date.
func TestScenariosHaveTheLimitsOfTheShippedConfig(t *testing.T) {
	t.Parallel()

	file := readScenarios(t)
	shipped := loadConfig(t, harness.Path("config.yaml"))

	// Each target names the limit of the route that serves its path.
	want := map[string]config.RateLimit{"global": shipped.GlobalRateLimit[0]}
	for _, target := range file.Scenarios["steady"].Targets {
		for _, route := range shipped.Routes {
			if strings.HasPrefix(target.Path, strings.TrimSuffix(route.Path[0], "*")) {
				want[target.Limit] = route.RateLimits[0]
			}
		}
	}

	// Both files have the same limits, with the same numbers.
	if len(want) != len(file.Limits) {
		t.Errorf("config.yaml has the limits %v, scenarios.json %v", want, file.Limits)
	}
	for name, got := range file.Limits {
		if float64(want[name].RPS) != got.RPS || float64(want[name].Burst) != got.Burst {
			t.Errorf("limit %s: scenarios.json has %v, config.yaml %v", name, got, want[name])
		}
	}
}

// tests/load.js promises 70 % of every limit. The global limit has no target of its own, so the number of users must
// make the sum fit: 70 % of 8 users with 100 a second and of one address with 200 is 700 of 1,000.
func TestSteadyLoadIs70PercentOfTheGlobalLimit(t *testing.T) {
	t.Parallel()

	file := readScenarios(t)

	var totalRPS float64
	for _, target := range file.Scenarios["steady"].Targets {
		clients := max(target.Users, 1) // anonymous requests come from one address
		totalRPS += target.Share * file.Limits[target.Limit].RPS * clients
	}

	if want := 0.7 * file.Limits["global"].RPS; math.Abs(totalRPS-want) > 1e-6 { // only for rounding
		t.Errorf("the steady load is %v requests per second, want %v", totalRPS, want)
	}
}

// The throughput profile runs on this configuration, and must measure the gateway instead of a limit.
func TestUnlimitedConfigHasNoLimits(t *testing.T) {
	t.Parallel()

	unlimited := loadConfig(t, harness.Path("tests/load/unlimited.yaml"))

	if unlimited.GlobalRateLimit != nil {
		t.Error("there is a global limit")
	}
	for _, route := range unlimited.Routes {
		if n := len(route.RateLimits); n > 0 {
			t.Errorf("%s has %d limits", route.Path, n)
		}
	}
}
