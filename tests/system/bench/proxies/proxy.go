//go:build linux

package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// proxy is a running proxy.
type proxy struct {
	name string
	*benchenv.Proxy
	token bool // requests need a JWT
}

const (
	nameNginx       = "nginx"
	nameTunedNginx  = "nginx, large buffers"
	nameHAProxy     = "haproxy"
	nameCaddy       = "Caddy"
	nameBareTraefik = "Traefik"
	nameBare        = "gateway"
	nameLua         = "nginx with Lua, one limit"
	nameTraefik     = "Traefik, one limit"
	nameFull        = "gateway, everything on"
)

// command returns the command line of a proxy that listens on addr, or nil if a part of it is not installed.
type command func(addr string) []string

// startIfInstalled returns one proxy, or none if it is missing or outdated.
func startIfInstalled(env *benchenv.Env, name string, c command) []proxy {
	addr := env.Addr()
	args := c(addr)
	if args == nil || results.Version(args[0]) == "" {
		return nil
	}
	return []proxy{{name, env.StartProxy(addr, args...), false}}
}

// startForwarders starts the proxies that only forward. With a certificate, they speak HTTP/2 over TLS.
func startForwarders(tb testing.TB, env *benchenv.Env, cert *benchenv.Certificate) []proxy {
	proxies := slices.Concat(
		startIfInstalled(env, nameNginx, nginx(env, cert, "")),
		startBareGateway(env, cert, "http://"+env.Upstream),
		startIfInstalled(env, nameHAProxy, haproxy(env, cert)),
		startIfInstalled(env, nameCaddy, caddy(env, cert)),
		startIfInstalled(env, nameBareTraefik, traefik(env, cert, "")),
	)
	client := newClient(nil)
	scheme := "http"
	defer client.CloseIdleConnections()
	if cert != nil {
		scheme = "https"
	}
	for _, p := range proxies { // Traefik responds by itself until it has read its configuration
		testutil.Eventually(tb, p.name+" forwards", func() bool {
			return get(client, bytesURL(scheme, p, benchenv.ResponseBytes), benchenv.ResponseBytes) == nil
		})
	}
	return proxies
}

// startProxies starts all proxies that are installed.
func startProxies(tb testing.TB, env *benchenv.Env) []proxy {
	limit := `{rateLimit: {average: 100000, burst: 100000, redis: {endpoints: ["` + env.Redis.Addr + `"]}}}`
	return slices.Concat(
		startForwarders(tb, env, nil),
		startIfInstalled(env, nameLua, nginxWithLua(env)),
		startIfInstalled(env, nameTraefik, traefik(env, nil, limit)),
		[]proxy{{nameFull, env.StartGateway("", env.EverythingOn(1, 0)), true}},
	)
}

func stopAll(proxies []proxy) {
	for _, p := range proxies {
		p.Kill()
	}
}

// largeBuffers make nginx much faster with large bodies. By default, it reads 4 KiB at a time.
const largeBuffers = `proxy_buffer_size 128k; proxy_buffers 4 128k; ssl_buffer_size 64k; http2_chunk_size 16k; `

func nginx(env *benchenv.Env, cert *benchenv.Certificate, settings string) command {
	return func(addr string) []string {
		if cert == nil {
			return env.Nginx(addr, settings+benchenv.NginxForwards)
		}
		return env.Nginx(addr+" ssl http2", fmt.Sprintf(
			"ssl_protocols TLSv1.3; ssl_certificate %s; ssl_certificate_key %s; %s",
			cert.File, cert.KeyFile, settings+benchenv.NginxForwards))
	}
}

// nginxWithLua has the cheapest shared limit that people build: one counter in Redis for each address and second. It
// needs the Debian packages libnginx-mod-http-lua and lua-nginx-redis.
func nginxWithLua(env *benchenv.Env) command {
	return func(addr string) []string {
		const modules = "/usr/lib/nginx/modules/"
		for _, file := range []string{modules + "ngx_http_lua_module.so", "/usr/share/lua/5.1/nginx/redis.lua"} {
			if _, err := os.Stat(file); err != nil {
				return nil
			}
		}
		host, port, _ := strings.Cut(env.Redis.Addr, ":")
		limit := fmt.Sprintf(`access_by_lua_block {
  local redis, key = require("nginx.redis"):new(), ngx.var.remote_addr .. ":" .. ngx.time()
  assert(redis:connect(%q, %s))
  local count = assert(redis:incr(key))
  if count == 1 then redis:expire(key, 2) end
  redis:set_keepalive(60000, 128)
  if count > 1000000 then return ngx.exit(429) end
} `, host, port)
		return append(env.Nginx(addr, limit+benchenv.NginxForwards),
			"-g", "load_module "+modules+"ndk_http_module.so; load_module "+modules+"ngx_http_lua_module.so;")
	}
}

func haproxy(env *benchenv.Env, cert *benchenv.Certificate) command {
	return func(addr string) []string {
		bind := addr
		if cert != nil {
			bind += " ssl alpn h2 crt " + cert.File
		}
		return env.HAProxy(bind, "server one "+env.Upstream)
	}
}

func caddy(env *benchenv.Env, cert *benchenv.Certificate) command {
	return func(addr string) []string {
		host, port, _ := strings.Cut(addr, ":")
		site := "http://:" + port + " {\n"
		if cert != nil {
			site = "https://:" + port + " {\n  tls " + cert.File + " " + cert.KeyFile + "\n"
		}
		config := "{\n  admin off\n  auto_https off\n}\n" +
			site + "  bind " + host + "\n  reverse_proxy " + env.Upstream + "\n}\n"
		return []string{"caddy", "run", "--adapter", "caddyfile", "--config", env.File("Caddyfile-"+port, config)}
	}
}

// traefik has a route with one middleware, or none.
func traefik(env *benchenv.Env, cert *benchenv.Certificate, middleware string) command {
	return func(addr string) []string {
		var options, rest string
		if middleware != "" {
			options = ", middlewares: [limit]"
			rest = "  middlewares: {limit: " + middleware + "}\n"
		}
		if cert != nil {
			options += ", tls: {}"
			rest += fmt.Sprintf("tls: {stores: {default: {defaultCertificate: {certFile: %q, keyFile: %q}}}}\n",
				cert.File, cert.KeyFile)
		}
		config := env.File("traefik-"+addr+".yaml", fmt.Sprintf(`
http:
  routers: {all: {rule: "PathPrefix(%s)", service: up%s}}
  services: {up: {loadBalancer: {servers: [{url: "http://%s"}]}}}
%s`, "`/`", options, env.Upstream, rest))
		return []string{
			"traefik", "--entrypoints.web.address=" + addr, "--providers.file.filename=" + config,
			"--log.level=ERROR", "--global.checknewversion=false",
		}
	}
}

// startBareGateway starts a gateway that only forwards.
func startBareGateway(env *benchenv.Env, cert *benchenv.Certificate, upstream string) []proxy {
	return []proxy{{
		name: nameBare,
		Proxy: env.StartGateway("", harness.Config{
			Server:   "drain_delay_ms: 0" + tlsSetting(cert),
			Upstream: upstream,
			Sections: `
log: {access: "off"}
routes:
  - path: "/route/0/*"
    upstream: "${UPSTREAM}"
    max_body_bytes: 16777216
`,
		}),
	}}
}

// tlsSetting returns what follows the other keys of the gateway's server section. It is empty without a certificate.
func tlsSetting(cert *benchenv.Certificate) string {
	if cert == nil {
		return ""
	}
	return fmt.Sprintf(", tls: {cert_file: %q, key_file: %q}", cert.File, cert.KeyFile)
}
