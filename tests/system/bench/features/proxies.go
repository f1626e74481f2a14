//go:build linux

package main

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// side is a running proxy with its client and its upstream.
type side struct {
	*benchenv.Proxy

	tb       testing.TB
	name     string // for errors
	feature  feature
	client   client
	upstream *upstream
	sent     int // requests so far
}

// starter starts the gateway or nginx in front of the environment's upstream.
type starter func(env *benchenv.Env, f feature) *benchenv.Proxy

// startSide starts a proxy, and sends the first request, which fills its cache or empties its bucket.
func (e *experiment) startSide(env *benchenv.Env, name string, start starter, f feature) *side {
	f.response = cmp.Or(f.response, text(kib))
	f.contentType = cmp.Or(f.contentType, "application/json")

	s := &side{tb: e.tb, name: f.name + ", " + name, feature: f, upstream: e.startUpstream(f)}
	s.Proxy = start(env.WithUpstream(s.upstream.addr), f)
	s.client = newClient(e.tb, s.Addr, f)

	if f.want == cached || f.want == refused {
		harness.RequestRaw(e.tb, s.Addr, f.request()).CheckStatus(e.tb, s.name, http.StatusOK)
	}
	return s
}

// send sends requests, and fails unless the client and the upstream both see what the feature wants.
func (s *side) send(requests int) {
	before := s.upstream.requests.Load()
	if err := s.client.send(requests); err != nil {
		s.tb.Fatalf("%s: %v", s.name, err)
	}
	s.sent += requests

	want := requests
	switch s.feature.want {
	case cached, refused:
		want = 0
	case authorized:
		want = 2 * requests
	}
	if got := int(s.upstream.requests.Load() - before); got != want {
		s.tb.Fatalf("%s: the upstream got %d requests for the client's %d, want %d", s.name, got, requests, want)
	}
}

// stop ends all processes and connections. It first checks that a gateway has done the work that no response shows.
func (s *side) stop() {
	if s.Node != nil && s.feature.usesRedis {
		checkRedisDecided(s.tb, s.name, s.Proxy)
	}
	if s.Node != nil && s.feature.wantCost > 0 {
		want := s.sent * s.feature.wantCost
		testutil.Eventually(s.tb, fmt.Sprintf("%s has billed %d", s.name, want), func() bool {
			var usage struct{ Callers []struct{ Used int } }
			s.Node.AdminRequest(http.MethodGet, "/limits/bill/usage", "").JSON(s.tb, &usage)
			return len(usage.Callers) == 1 && usage.Callers[0].Used == want
		})
	}

	s.Kill()
	s.client.close()
	s.upstream.stop()
}

// checkRedisDecided fails if a gateway has decided requests without Redis, which is cheaper.
func checkRedisDecided(tb testing.TB, name string, gateway *benchenv.Proxy) {
	if late := gateway.Node.Metrics().LateChecks(); late > 0 {
		tb.Errorf("%s: %v checks got no reply from Redis in time, want none", name, late)
	}
}

// startGateway is a [starter].
func (e *experiment) startGateway(env *benchenv.Env, f feature) *benchenv.Proxy {
	config := harness.Config{Server: "max_connections_per_client: unlimited", Upstream: "http://" + env.Upstream}
	route := f.route
	if f.tlsUpstream {
		config.Upstream = "https://" + env.Upstream
		route = fmt.Sprintf("upstream_tls: {ca_file: %q}, %s", e.cert.File, route)
	}
	if f.protocol == tlsHTTP1 || f.protocol == tlsHTTP2 {
		config.Server += fmt.Sprintf(", tls: {cert_file: %q, key_file: %q}", e.cert.File, e.cert.KeyFile)
	}
	if f.usesRedis {
		config.Redis = env.Redis.Addr
	}
	config.Sections = fmt.Sprintf(`
log: {access: "off"}
routes: [{path: "/route/0/*", upstream: "${UPSTREAM}", %s}]
%s`, route, f.sections)

	if f.everythingOn {
		config = env.EverythingOn(1, 0)
	}
	if f.usesMiddleware {
		return e.launch(env, e.customBinary, config)
	}
	return e.launch(env, e.binary, config)
}

// launch starts a gateway whose admin API the benchmark can use.
func (e *experiment) launch(env *benchenv.Env, binary string, config harness.Config) *benchenv.Proxy {
	config.Token = adminToken
	gateway := env.StartGateway(binary, config)
	if config.Redis != "" {
		harness.WaitForRedis(e.tb, gateway.Node)
	}
	return gateway
}

const (
	// nginxBuffers make nginx much faster with large bodies, and keep uploads out of files.
	nginxBuffers = `proxy_buffer_size 64k; proxy_buffers 4 64k; http2_chunk_size 16k;
client_body_buffer_size 64k; proxy_request_buffering off;`

	nginxZones = `proxy_cache_path cache-%s keys_zone=responses:1m;
limit_req_zone $binary_remote_addr zone=addresses:1m rate=1r/m;`

	nginxAuthLocation = `location = ` + authPath + ` {
  proxy_pass http://up; proxy_http_version 1.1; proxy_set_header Connection "";
  proxy_method HEAD; proxy_pass_request_body off;
}`
)

// startNginx is a [starter].
func (e *experiment) startNginx(env *benchenv.Env, f feature) *benchenv.Proxy {
	addr := env.Addr()
	listen := addr
	server := nginxBuffers + f.nginx + benchenv.NginxForwards

	switch f.protocol {
	case tlsHTTP1, tlsHTTP2:
		listen += " ssl http2"
		server += fmt.Sprintf("ssl_protocols TLSv1.3; ssl_certificate %s; ssl_certificate_key %s;",
			e.cert.File, e.cert.KeyFile)
	case webSocket:
		server = strings.Replace(server, `Connection "";`, "Connection upgrade; proxy_set_header Upgrade websocket;", 1)
	}
	if f.tlsUpstream {
		server = "proxy_ssl_protocols TLSv1.3;" + strings.Replace(server, "http://up", "https://up", 1)
	}
	if f.want == authorized {
		server += nginxAuthLocation
	}
	return env.StartProxy(addr, env.Nginx(listen, server, fmt.Sprintf(nginxZones, addr))...)
}
