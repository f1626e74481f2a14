package cli_test

import (
	"regexp"
	"strings"
	"testing"
)

// The commands work without the secret of the configuration.
func TestRouteAndTest(t *testing.T) {
	t.Parallel()
	config := "--config=" + writeConfig(t, `jwt: {secret: "${JWT_SECRET}"}
routes:
  - {name: admin, path: "/admin/*", auth_required: true, upstream: "http://shop:8080"}
  - {name: shop, path: "/*", hosts: [shop.example.com], rate_limit: {rps: 100}, upstream: "http://shop:8080"}
`)
	const explanation = `result    forwarded to http://shop:8080/admin/x
route     shop (routes[1], line 4)
hides     admin (routes[0], line 3): the more specific host wins, whatever the path
            not applied: auth_required: true
client    192.0.2.1
access    open to everybody
limits    routes[1].rate_limit: 100 requests per second for each IP address, burst 100; counted as 192.0.2.1
upstream  http://shop:8080/admin/x
          Host: shop:8080
          X-Forwarded-For: 192.0.2.1
          X-Forwarded-Host: shop.example.com
          X-Forwarded-Port: 443
          X-Forwarded-Proto: https
          X-Real-Ip: 192.0.2.1
          X-Request-Id: RANDOM
assumes   no limit is used up
          the upstream is available, and responds with 200
          placeholders for variables that are not set, in jwt.secret
`
	output := strings.Replace(regexp.QuoteMeta(explanation), "RANDOM", `\w+`, 1)
	expect(t, nil, 0, "^"+output+"$", "route", config, "--no-env", "GET", "https://shop.example.com/admin/x")
	expect(t, nil, 0, `(?s)"route": "admin".*"status": 401.*"upstream_url": ""`,
		"route", config, "--json", "GET", "/admin")
	expect(t, nil, 0, `(?s)client +10.0.0.1\nuser +ann.*Accept: a, b`,
		"route", config, "GET", "/admin", "--claim", "sub=ann", "--ip", "10.0.0.1", "-H", "Accept: a, b")
	expect(t, nil, 2, `ip: must be an IP address`, "route", config, "GET", "/", "--ip", "x")

	expect(t, nil, 1, `(?s)yaml:1: GET \S+: status: got 200, want 401\n.*hides.*1 passed, 1 failed`,
		"test", config, writeConfig(t, `- {request: "GET https://shop.example.com/admin/x", status: 401}
- {request: "GET https://example.com/admin/x", claims: {sub: ann}, route: admin, upstream_url: "http://shop:8080/admin/x"}
`))
	expect(t, nil, 0, `"passed": 1`, "test", config, "--json", writeConfig(t, "- {request: GET /, status: 404}"))
	invalid := writeConfig(t, "- {request: GET /}")
	expect(t, nil, 1, regexp.QuoteMeta(invalid)+`:1:3: error: \[0\]: must expect`, "test", config, invalid)
}

func TestRouteAsksANode(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, auth_required: true, respond: {}`)
	route := "route GET /a -H X-API-Key:" + o.run("keys add shop", 0, `^\S+\n$`)
	o.run(route, 1, `cannot read the configuration`) // GATEWAY_ADMIN alone does not select the node
	route += " --admin " + o.Admin
	o.run(route+" --ip 10.0.0.1", 0, `client +10.0.0.1\nuser +key:shop\n`)
	o.run(route+" --json", 0, `"status": 200`)
	o.run(route+" -H X-API-Key:other", 2, `must not be repeated`)
	o.run(route+" --config other.yaml", 2, `admin config`)
}
