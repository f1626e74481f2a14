package routes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Ten times the routes must not need much more than ten times the work. It is not parallel, because
// allocations are counted for the whole process.
func TestCompilingGrowsLinearly(t *testing.T) {
	compiler := newTestCompiler(t)
	allocations := func(routes int) float64 {
		var text strings.Builder
		text.WriteString("jwt: {secret: a-secret-of-32-bytes-or-even-more}\nroutes:\n")
		for i := range routes {
			fmt.Fprintf(&text, `
  - path: "/r%d/*"
    upstream: "http://127.0.0.1:1"
    rate_limit: [{key_by: "claim:tenant", rps: 1}, {key_by: ip, rps: 1}]
`, i)
		}

		cfg := parse(t, text.String())
		return testing.AllocsPerRun(1, func() {
			if _, err := compiler.Compile(cfg); err != nil {
				t.Fatal(err)
			}
		})
	}

	few := allocations(200)
	many := allocations(2000)

	if many > 11*few { // ten times, and a tenth as slack
		t.Errorf("%.0f allocations for 200 routes, %.0f for 2,000, want at most 11 times as many", few, many)
	}
}

// The limits of a route keep their state by its ID. So the ID must not change when other routes are added or removed,
// or when the route's lists are reordered.
func TestRouteIDIsWhatTheRouteMatches(t *testing.T) {
	t.Parallel()
	tests := []struct {
		route config.Route
		want  string
	}{
		{config.Route{Path: []string{"/a/*"}}, "/a/*"},
		{config.Route{Path: []string{"/a/*"}, Methods: []string{"POST", "GET"}}, "GET,POST /a/*"},
		{config.Route{Path: []string{"/a/*"}, Hosts: []string{"b.example", "A.example"}}, "a.example,b.example/a/*"},
		{
			route: config.Route{
				Path:    []string{"/a/*"},
				Methods: []string{"GET"},
				Hosts:   []string{"b.example"},
				Headers: map[string]string{"X-Canary": "1"},
			},
			want: "GET b.example/a/* hash:3e485406cbed6d12dc36bb6cdf4705a7", // of the headers, which can be secret
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.want), func(t *testing.T) {
			if got := routeID(&test.route); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
