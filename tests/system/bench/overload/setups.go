//go:build linux

package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const nodes = 3

// setup is a proxy with a configuration.
type setup struct {
	name  string
	start starter
}

// starter starts all nodes in front of the backends.
type starter func(tb testing.TB, env *benchenv.Env, backends []string) []*benchenv.Proxy

// The fixed limits are the right ones for 8 workers. The gateway's limits follow the recipe in docs/guides/queueing.md.
var (
	gatewayDefaults = setup{"gateway, defaults", gateway(false, `
routes:
  - path: "/api/*"
`)}
	gatewayFixed = setup{"gateway, fixed limits", gateway(true, `
routes:
  - path: "/api/*"
    rate_limit: [{key_by: user, concurrency: 12}, {key_by: global, concurrency: 16, wait_ms: 500}]
  - path: /checkout
    rate_limit: [{key_by: user, concurrency: 4}, {key_by: global, concurrency: 8, wait_ms: 500}]
`)}

	nginxDefaults  = setup{"nginx, defaults", nginx("", "")}
	nginxFixed     = setup{"nginx, `max_conns=5`", nginx("", "max_conns=5")}
	nginxLeastConn = setup{"nginx, `least_conn`", nginx("least_conn;", "")}

	haproxyDefaults  = setup{"haproxy, defaults", haproxy("", "")}
	haproxyFixed     = setup{"haproxy, `maxconn 5`", haproxy("timeout queue 500ms", "maxconn 5")}
	haproxyLeastConn = setup{"haproxy, `leastconn`", haproxy("balance leastconn", "")}
)

func gateway(usesRedis bool, routes string) starter {
	return func(tb testing.TB, env *benchenv.Env, backends []string) []*benchenv.Proxy {
		config := harness.Config{
			Server: "trusted_proxies: [127.0.0.1]",
			Sections: routes + `log: {access: "off"}
defaults: {auth_required: true, upstreams: [{url: "http://` + strings.Join(backends, `"}, {url: "http://`) + `"}]}`,
		}
		if usesRedis { // which all trials share
			config.Redis, config.RedisMore = env.Redis.Addr, fmt.Sprint("key_prefix: t", testutil.Ports(tb, 1)[0])
		}
		return env.StartCluster(nodes, *binary, config).Proxies()
	}
}

func nginx(directive, serverOption string) starter {
	return func(_ testing.TB, env *benchenv.Env, backends []string) []*benchenv.Proxy {
		const location = `location / { proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection ""; }`
		var upstream strings.Builder
		upstream.WriteString(directive)
		for _, backend := range backends {
			fmt.Fprintf(&upstream, "server %s %s;", backend, serverOption)
		}
		return startNodes(env, func(addr string) []string {
			return env.Nginx(addr, location, "upstream api {", upstream.String(), "keepalive 128; }")
		})
	}
}

func haproxy(directive, serverOption string) starter {
	return func(_ testing.TB, env *benchenv.Env, backends []string) []*benchenv.Proxy {
		lines := []string{directive}
		for i, backend := range backends {
			lines = append(lines, fmt.Sprintf("server s%d %s %s", i, backend, serverOption))
		}
		return startNodes(env, func(addr string) []string { return env.HAProxy(addr, lines...) })
	}
}

func startNodes(env *benchenv.Env, command func(addr string) []string) (proxies []*benchenv.Proxy) {
	for range nodes {
		addr := env.Addr()
		proxies = append(proxies, env.StartProxy(addr, command(addr)...))
	}
	return proxies
}
