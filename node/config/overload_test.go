package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestOverloadDefaults(t *testing.T) {
	t.Parallel()
	cfg, err := Parse([]byte(`
defaults: {upstream: "http://a", overload: {fair_by: "claim:tenant"}}
routes: [{path: /a, overload: {priority: high}}, {path: /b, overload: off}, {path: /c, overload: {}}]`), env())
	if err != nil {
		t.Fatal(err)
	}
	merged, off, empty := cfg.Routes[0].Overload, cfg.Routes[1].Overload, cfg.Routes[2].Overload
	if *merged != (Overload{FairBy: "claim:tenant", Priority: "high"}) || off != nil ||
		*empty != (Overload{FairBy: "user", Priority: "normal"}) {
		t.Errorf("got %+v, %+v and %+v", merged, off, empty)
	}
	if claims := cfg.valueClaims(); !slices.Equal(claims, []string{"tenant"}) {
		t.Errorf("got the claims %v, want tenant", claims)
	}
}

func TestInvalidOverload(t *testing.T) {
	t.Parallel()
	f := func(section, want string) {
		t.Helper()
		t.Run(testutil.CaseName(section), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(`routes: [{path: /a, upstream: "http://a", overload: {}}, `+
				`{path: /b, upstream: "http://a/b", overload: {`+section+`}}]`), env())
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", section, err, want)
			}
		})
	}
	f("fair_by: tenant", "routes[1].overload.fair_by: must be one of ip, user")
	f("priority: urgent", "routes[1].overload.priority: must be")
	f("wait_ms: -1", "routes[1].overload.wait_ms: must be")
	f("shadow: true", "routes[1].overload.shadow: must be false as in routes[0]")
}
