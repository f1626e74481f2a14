//go:build linux

package main

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	gateway = "gateway"
	nginx   = "nginx"
	haproxy = "haproxy"
)

// front is a trusted proxy between the clients and the gateway. Its CPU is not limited. It runs on the core of
// the gateway, which is mostly idle, because the clients need all of the other one.
type front int

const (
	noFront   front = iota
	tcpFront        // the nginx of the Compose stack, which sends the PROXY protocol
	httpFront       // an nginx that sends X-Forwarded-For, and keeps its connections to the gateway
)

// scenario is a way in which the clients reach a proxy. RESULTS.md describes each.
type scenario struct {
	name        string
	front       front
	usesTLS     bool
	usesHTTP2   bool
	closesConns bool // each request has a connection of its own
	spareConns  int  // how many more connections each client has opened before the burst
	isCompared  bool // nginx and haproxy are measured too
}

var scenarios = []scenario{
	{name: "plain", isCompared: true},
	{name: "tls", usesTLS: true, isCompared: true},
	{name: "http2", usesTLS: true, usesHTTP2: true, isCompared: true},
	{name: "tcp-proxy", front: tcpFront},
	{name: "http-proxy", front: httpFront},
	{name: "warm-pool", spareConns: 7},
	{name: "no-keep-alive", closesConns: true},
}

func (s scenario) proxies() []string {
	if s.isCompared {
		return []string{gateway, nginx, haproxy}
	}
	return []string{gateway}
}

// The limit is in Redis, and is never reached.
const routes = `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rps: 1000, burst: 1000}
`

// redisTimeoutMillis is the default of production. The harness has a longer one.
const redisTimeoutMillis = 50

// start starts a proxy, and returns it with the address that clients connect to.
func (s scenario) start(tb testing.TB, env *benchenv.Env, name string) (proxy *benchenv.Proxy, addr string) {
	if name == gateway {
		return s.startGateway(tb, env)
	}

	addr = env.Addr()
	listen := addr
	if name == haproxy {
		if s.usesTLS {
			listen += " ssl alpn h2,http/1.1 crt " + env.Certificate().File
		}
		return env.StartProxy(addr, env.HAProxy(listen, "server one "+env.Upstream)...), addr
	}

	location := benchenv.NginxForwards
	if s.usesTLS {
		cert := env.Certificate()
		listen += " ssl http2"
		location += fmt.Sprintf("ssl_protocols TLSv1.3; ssl_certificate %s; ssl_certificate_key %s;",
			cert.File, cert.KeyFile)
	}
	return env.StartProxy(addr, env.Nginx(listen, location)...), addr
}

func (s scenario) startGateway(tb testing.TB, env *benchenv.Env) (proxy *benchenv.Proxy, addr string) {
	server := []string{"drain_delay_ms: 0"}
	if s.usesTLS {
		cert := env.Certificate()
		server = append(server, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", cert.File, cert.KeyFile))
	}
	if s.front != noFront {
		server = append(server, `trusted_proxies: ["127.0.0.1"]`)
	}
	if s.front == tcpFront {
		server = append(server, "proxy_protocol: true")
	}

	cluster := env.StartCluster(1, *binary, harness.Config{
		Server:       strings.Join(server, ", "),
		Redis:        env.Redis.Addr,
		RedisTimeout: redisTimeoutMillis,
		Upstream:     "http://" + env.Upstream,
		Sections:     routes,
	})
	proxy = cluster.Proxies()[0]
	testutil.Eventually(tb, "the gateway uses Redis", func() bool {
		return proxy.Node.Metrics().Sum("gateway_limiter_mode", `mode="redis"`) == 1
	})

	switch s.front {
	case tcpFront:
		env.OnProxyCore(cluster.StartBalancer)
		return proxy, cluster.Balancer.Addr
	case httpFront:
		return proxy, startHTTPFront(tb, env, proxy.Addr)
	default:
		return proxy, proxy.Addr
	}
}

// httpFrontConfig has a directory, the address of the gateway and its own address as arguments. It allows enough
// connections to pass the whole burst on.
const httpFrontConfig = `
daemon off; master_process off; pid %[1]s/nginx.pid; error_log %[1]s/error.log crit;
events { worker_connections 19000; multi_accept on; }
http {
  access_log off; keepalive_requests 1000000;
  client_body_temp_path %[1]s/t1; proxy_temp_path %[1]s/t2;
  fastcgi_temp_path %[1]s/t3; uwsgi_temp_path %[1]s/t4; scgi_temp_path %[1]s/t5;
  upstream gateway { server %[2]s; keepalive 1000; keepalive_requests 1000000; }
  server {
    listen %[3]s backlog=4096;
    location / {
      proxy_pass http://gateway; proxy_http_version 1.1;
      proxy_set_header Connection ""; proxy_set_header X-Forwarded-For $remote_addr;
    }
  }
}`

// startHTTPFront starts an [httpFront], and returns its address.
func startHTTPFront(tb testing.TB, env *benchenv.Env, gatewayAddr string) string {
	dir := tb.TempDir()
	addr := env.Addr()
	config := env.File("front.conf", fmt.Sprintf(httpFrontConfig, dir, gatewayAddr, addr))

	env.OnProxyCore(func() {
		harness.StartServer(tb, exec.Command("nginx", "-c", config, "-p", dir)).WaitForPort(tb, addr)
	})
	return addr
}
