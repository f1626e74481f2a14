package node_test

import (
	"fmt"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// planted is part of every secret in this file, and of nothing else.
const planted = "PLANTED"

// No response, error or log line contains a secret from the configuration or from a request.
func TestSecretsNeverLeak(t *testing.T) {
	t.Parallel()
	redis, err := net.Listen("tcp", "127.0.0.1:0") // it never responds
	if err != nil {
		t.Fatal(err)
	}
	defer redis.Close()

	secret := planted + "-hmac-secret-of-more-than-thirty-two-bytes"
	adminToken := planted + "-admin-token"
	text := `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: ` + adminToken + `}
log: {level: debug}
redis: {addrs: ["` + redis.Addr().String() + `"], username: u, password: ` + planted + `-redis}
cluster: {bind: "127.0.0.1:0", secret_key: ` + planted + `-gossip-key}
jwt: {secret: "` + secret + `", issuer: api-gateway, audience: [], jwks_url: "http://127.0.0.1:1/keys"}
jwt_cookie: session
api_keys: [{name: billing, hash: "` + nodetest.KeyHash(planted+"-api-key") + `"}]
routes:
  - {path: "/users/*", upstream: "http://127.0.0.1:1", auth_required: true}
  - path: "/hook"
    max_body_bytes: 8192
    require: {json: {token: ["${HOOK_TOKEN}", ` + planted + `-older-hook]}}
    upstreams: [{url: "http://127.0.0.1:1", if_json: {token: "${HOOK_TOKEN}"}}]
    rate_limit: {key_by: "json:password", rate: 1, per: hour, if_json: {token: "${HOOK_TOKEN}"}}
`
	node := harness.Start(t, text, "HOOK_TOKEN="+planted+"-hook")
	variables := func(name string) (string, bool) { return planted + "-hook", name == "HOOK_TOKEN" }

	// output collects every response, error and log line. The end of the test searches it for secrets.
	var output strings.Builder
	send := func(addr, method, path string, form url.Values, headers ...string) harness.Response {
		t.Helper()
		headers = append(headers, "Content-Type", "application/x-www-form-urlencoded")
		resp := harness.Request(t, method, "http://"+addr+path, form.Encode(), headers...)
		_ = resp.Header.Write(&output)
		output.WriteString(resp.Body + "\n")
		return resp
	}

	// Requests with valid and invalid credentials of each kind.
	good := harness.SignToken(t, "HS256", secret, map[string]any{
		"iss": "api-gateway",
		"sub": "alice",
		"exp": time.Now().Add(time.Hour).Unix(),
	})
	for _, credential := range [][]string{
		{"Authorization", "Bearer " + good},
		{"Authorization", "Bearer " + planted + ".x.y"},
		{"Authorization", "Bearer " + good + planted},
		{"Authorization", "Basic " + planted},
		{"Cookie", "session=" + good},
		{"Cookie", "session=" + planted},
		{"X-API-Key", planted + "-api-key"},
		{"X-API-Key", planted},
	} {
		send(node.Addr, "GET", "/users/1?access_token="+planted, nil, credential...)
	}

	// Bodies that are forwarded, limited, denied and invalid.
	hook := `{"token": "` + planted + `-hook", "password": "` + planted + `"}`
	for _, body := range []string{hook, hook, `{"token": "` + planted + `"}`, `{"` + planted + `": ?}`} {
		resp := harness.Request(t, "POST", "http://"+node.Addr+"/hook", body, "Content-Type", "application/json")
		output.WriteString(resp.Body + "\n")
	}

	// The pages of both ports.
	for _, page := range []string{"/health", "/ready", "/metrics", "/openapi.json", "/docs"} {
		send(node.Addr, "GET", page, nil)
	}
	adminPages := []string{
		"/", "/cluster", "/refusals", "/routes/0", "/routes/1", "/config", "/debug/pprof/cmdline", "/login",
	}
	for _, page := range adminPages {
		if resp := send(node.Admin, "GET", page, nil, "Authorization", "Bearer "+adminToken); resp.Status != 200 {
			t.Errorf("%s of the admin port has status %d", page, resp.Status)
		}
	}
	// A wrong token in a header, and a failed and a successful login.
	send(node.Admin, "GET", "/config", nil, "Authorization", "Bearer "+planted+"-wrong")
	send(node.Admin, "POST", "/login", url.Values{"token": {planted + "-wrong"}}, "Origin", "http://"+node.Admin)
	send(node.Admin, "POST", "/login", url.Values{"token": {adminToken}}, "Origin", "http://"+node.Admin)

	// An API key in place of its hash is invalid. It causes only a warning in the log, which must not quote it.
	node.Replace(strings.Replace(text, nodetest.KeyHash(planted+"-api-key"), planted+"-api-key", 1))
	if err := node.Gateway.Reload(); err != nil {
		t.Errorf("one invalid API key prevents a reload: %v", err)
	}
	// The error of loading the file directly is searched too, here and below.
	_, err = config.Load(node.File, variables)
	fmt.Fprintln(&output, err)

	// Each file has an error in or next to a secret.
	const upstream = `upstream: "http://127.0.0.1:1"`
	for _, mistake := range []struct{ right, wrong string }{
		// An unclosed variable.
		{`secret: "` + secret, `secret: "${` + planted},

		// No number, next to the password.
		{"-redis}", "-redis, db: x}"},

		// Too short for a token, and for a key.
		{adminToken, planted},
		{planted + "-gossip-key", planted},

		// A secret in a URL.
		{"http://127.0.0.1:1/keys", "http://user:" + planted + "@127.0.0.1:1/keys"},
		{upstream, `upstream: "http://user:` + planted + `@127.0.0.1:1"`},
		{upstream, `upstream: "ftp://127.0.0.1:1/hooks/` + planted + `0123456789?key=` + planted + `0123456789"`},
		{redis.Addr().String(), "redis://:" + planted + "@redis:6379"},

		// A line break in a header.
		{"auth_required: true", `request_headers: {set: {Authorization: "Bearer ` + planted + `\n"}}`},

		// An unknown key with a secret value.
		{"password: ", "pasword: "},
		{"\nroutes:", "\nforward_auth: {url: \"http://gateway:" + planted + "@auth\"}\nroutes:"},
	} {
		before := node.Metrics().Sum("gateway_config_reload_failures_total")
		node.Replace(strings.Replace(text, mistake.right, mistake.wrong, 1))
		_ = node.Gateway.Reload() // counted and logged
		if node.Metrics().Sum("gateway_config_reload_failures_total") == before {
			t.Errorf("a file with %.20q is accepted", mistake.wrong)
		}

		_, err := config.Load(node.File, variables)
		fmt.Fprintln(&output, err)
		output.WriteString(strings.Join(node.Gateway.ReloadErrors(), "\n"))
	}
	testutil.Eventually(t, "the cluster page has the last error", func() bool {
		page := send(node.Admin, "GET", "/cluster", nil, "Authorization", "Bearer "+adminToken)
		return strings.Contains(page.Body, "forward_auth.url")
	})
	node.Stop()

	output.WriteString(node.Log.String())
	// Two secrets lack the planted word: the signature of the valid token, and the hash of the API key.
	signature := good[strings.LastIndexByte(good, '.')+1:]
	keyHash := strings.TrimPrefix(nodetest.KeyHash(planted+"-api-key"), "sha256:")
	for line := range strings.Lines(output.String()) {
		for _, secret := range []string{planted, signature, keyHash} {
			if strings.Contains(line, secret) {
				t.Errorf("a secret is in the output: %.300s", line)
			}
		}
	}
	// The search would prove nothing if the output lacked the masked secrets or the log.
	if !strings.Contains(output.String(), "***") || !strings.Contains(output.String(), "config reload failed") {
		t.Error("the output does not contain what this test checks")
	}
}
