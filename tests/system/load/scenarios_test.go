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
			Path, Limit  string
			Users, Share float64
		}
	}
}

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

func loadConfig(t *testing.T, path string) *config.Config {
	t.Helper()
	c, err := config.Load(path, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestScenariosHaveTheLimitsOfTheShippedConfig(t *testing.T) {
	t.Parallel()
	s := readScenarios(t)
	c := loadConfig(t, harness.Path("config.yaml"))
	want := map[string]config.RateLimit{"global": c.GlobalRateLimit[0]}
	for _, target := range s.Scenarios["steady"].Targets {
		for _, route := range c.Routes {
			if strings.HasPrefix(target.Path, strings.TrimSuffix(route.Path[0], "*")) {
				want[target.Limit] = route.RateLimits[0]
			}
		}
	}
	if len(want) != len(s.Limits) {
		t.Errorf("config.yaml has the limits %v, scenarios.json %v", want, s.Limits)
	}
	for name, got := range s.Limits {
		if w := want[name]; float64(w.RPS) != got.RPS || float64(w.Burst) != got.Burst {
			t.Errorf("limit %s: scenarios.json has %v, config.yaml %v", name, got, w)
		}
	}
}

func TestSteadyLoadIs70PercentOfTheGlobalLimit(t *testing.T) {
	t.Parallel()
	s := readScenarios(t)
	var sum float64
	for _, target := range s.Scenarios["steady"].Targets {
		sum += target.Share * s.Limits[target.Limit].RPS * max(target.Users, 1)
	}
	if want := 0.7 * s.Limits["global"].RPS; math.Abs(sum-want) > 1e-6 {
		t.Errorf("the steady load is %v requests per second, want %v", sum, want)
	}
}

func TestUnlimitedConfigHasNoLimits(t *testing.T) {
	t.Parallel()
	c := loadConfig(t, harness.Path("tests/load/unlimited.yaml"))
	if c.GlobalRateLimit != nil {
		t.Error("there is a global limit")
	}
	for _, r := range c.Routes {
		if n := len(r.RateLimits); n > 0 {
			t.Errorf("%s has %d limits", r.Path, n)
		}
	}
}
