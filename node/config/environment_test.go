package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// deployment returns variables like those of Docker Compose. More names and values add to them or replace them. Each
// secret contains the word "hidden". They are TRUSTED_PROXIES (10.0.0.1 and 10.0.0.2), ADMIN_HOST, ADMIN_TOKEN,
// REDIS_ADDR (redis:6379), REDIS_PASSWORD, CLUSTER_BIND, CLUSTER_JOIN (gateway:7946), CLUSTER_SECRET_KEY and an empty
// LOG_LEVEL.
func deployment(more ...string) strictyaml.Lookup {
	return env(append([]string{
		"TRUSTED_PROXIES", "10.0.0.1, 10.0.0.2",
		"ADMIN_HOST", "0.0.0.0",
		"ADMIN_TOKEN", "hidden-admin-token",
		"REDIS_ADDR", "redis:6379",
		"REDIS_PASSWORD", "hidden-password",
		"CLUSTER_BIND", "0.0.0.0:7946",
		"CLUSTER_JOIN", "gateway:7946",
		"CLUSTER_SECRET_KEY", "hidden,cluster,key",
		"LOG_LEVEL", "",
	}, more...)...)
}

// The file says nothing about Redis, the cluster or the admin port.
func TestEnvironmentTurnsTheOldestConfigIntoACluster(t *testing.T) {
	t.Parallel()
	tokenFile := writeTempFile(t, "hidden-in-a-secret-file")
	// ADMIN_TOKEN is emptied, so that the token comes from its file.
	lookup := deployment("PORT", "1234", "ADMIN_TOKEN", "", "ADMIN_TOKEN_FILE", tokenFile)

	cfg, err := Parse([]byte(oldestConfig), lookup)
	if err != nil {
		t.Fatal(err)
	}

	expect := func(key string, got, want any) {
		t.Helper()
		if !cmp.Equal(got, want) {
			t.Errorf("%s is %v, want %v", key, got, want)
		}
	}
	expect("server.port", cfg.Server.Port, 8080) // the file wins over PORT
	expect("server.trusted_proxies", cfg.Server.TrustedProxies, []string{"10.0.0.1", "10.0.0.2"})
	expect("admin.token", string(cfg.Admin.Token), "hidden-in-a-secret-file")
	expect("redis.addrs", cfg.Redis.Addrs, []string{"redis:6379"})
	expect("cluster.join", cfg.Cluster.Join, []string{"gateway:7946"})
	expect("cluster.secret_key", string(cfg.Cluster.SecretKey[0]), "hidden,cluster,key") // not split at commas
	expect("log.level", cfg.Log.Level, "info")                                           // LOG_LEVEL is empty

	if shown := fmt.Sprint(cfg.Redacted()); strings.Contains(shown, "hidden") {
		t.Errorf("a secret is shown: %s", shown)
	}
}

// Each case is a file, and the variables of the deployment that it makes the gateway ignore: those for the keys that it
// sets or switches off, and those that would then make no sense. A key without a value sets nothing. A Redis URL has
// its own password. Beside accounts in admin.tokens, ADMIN_TOKEN is probably one person's token.
func TestFileWinsOverEnvironment(t *testing.T) {
	t.Parallel()

	usedVariables := func(t *testing.T, text string) []string {
		t.Helper()

		cfg, err := Parse([]byte(text), deployment())
		if err != nil {
			t.Fatal(err)
		}
		return slices.Sorted(maps.Values(cfg.FromEnvironment()))
	}
	administrators := "admin: {tokens: {name: ann, role: viewer, hash: sha256:" + strings.Repeat("a", 64) + "}}"

	for text, wantIgnored := range map[string]string{
		`redis:`:                           "",
		`redis: {timeout_ms: 100}`:         "",
		`redis: {url: "${REDIS_URL:-}"}`:   "",
		`redis: {addrs: "other:6379"}`:     "REDIS_ADDR",
		`redis: {addrs: []}`:               "REDIS_ADDR",
		`redis: {url: "redis://other"}`:    "REDIS_ADDR REDIS_PASSWORD",
		`redis: off`:                       "REDIS_ADDR REDIS_PASSWORD",
		`cluster: {advertise: 10.0.0.1}`:   "",
		`cluster: {bind: ""}`:              "CLUSTER_BIND CLUSTER_JOIN",
		`cluster: off`:                     "CLUSTER_BIND CLUSTER_JOIN CLUSTER_SECRET_KEY",
		`server: {proxy_protocol: true}`:   "",
		`server: {trusted_proxies: []}`:    "TRUSTED_PROXIES",
		`admin: {<<: {host: "127.0.0.1"}}`: "ADMIN_HOST",
		`admin: off`:                       "ADMIN_HOST ADMIN_TOKEN",
		administrators:                     "ADMIN_TOKEN",
	} {
		t.Run(text, func(t *testing.T) {
			// A variable is ignored if it is used with an empty configuration, but not with this one.
			used := usedVariables(t, text)
			ignored := slices.DeleteFunc(usedVariables(t, "routes: []"), func(name string) bool {
				return slices.Contains(used, name)
			})
			if got := strings.Join(ignored, " "); got != wantIgnored {
				t.Errorf("ignored %q, want %q", got, wantIgnored)
			}
		})
	}
}

// The nginx of Docker Compose begins each connection with a PROXY header. If a file that names a CDN made the node
// distrust nginx, every request would get a 400.
func TestOwnProxiesKeepALoadBalancerWithTheProxyProtocolTrusted(t *testing.T) {
	t.Parallel()
	const ownProxy = "server: {trusted_proxies: [192.0.2.1]}"

	for _, test := range []struct {
		text, proxyProtocol string
		want                []string
	}{
		{"routes: []", "true", []string{"10.0.0.1", "10.0.0.2"}},
		{ownProxy, "true", []string{"192.0.2.1", "10.0.0.1", "10.0.0.2"}},
		{"server: {trusted_proxies: [], proxy_protocol: true}", "true", []string{"10.0.0.1", "10.0.0.2"}},
		{ownProxy, "false", []string{"192.0.2.1"}},
		{ownProxy, "", []string{"192.0.2.1"}},
	} {
		cfg, err := Parse([]byte(test.text), deployment("PROXY_PROTOCOL", test.proxyProtocol))
		if err != nil {
			t.Fatalf("%s: %v", test.text, err)
		}
		if got := cfg.Server.TrustedProxies; !slices.Equal(got, test.want) {
			t.Errorf("%s with PROXY_PROTOCOL=%s: got %q, want %q", test.text, test.proxyProtocol, got, test.want)
		}
		if got, want := cfg.Server.ProxyProtocol, test.proxyProtocol == "true"; got != want {
			t.Errorf("%s with PROXY_PROTOCOL=%s: proxy_protocol is %t", test.text, test.proxyProtocol, got)
		}
	}

	const refusal = "server: {proxy_protocol: false}"
	_, err := Parse([]byte(refusal), deployment("PROXY_PROTOCOL", "true"))
	checkErrorPrefix(t, refusal, err, "server.proxy_protocol: must be true or left out")

	for _, proxies := range []string{"0.0.0.0/0", "nginx"} {
		_, err := Parse([]byte(ownProxy), deployment("PROXY_PROTOCOL", "true", "TRUSTED_PROXIES", proxies))
		if !strings.Contains(fmt.Sprint(err), "is extended by TRUSTED_PROXIES") {
			t.Errorf("TRUSTED_PROXIES=%s: got %v, want an error that names the variable", proxies, err)
		}
	}
}

func TestErrorInDefaultNamesItsVariable(t *testing.T) {
	t.Parallel()

	// Each value is invalid for its key. The two secrets "hidden" are too short.
	for name, value := range map[string]string{
		"ADMIN_PORT":         "10.0.0.1:80",
		"ADMIN_TOKEN":        "hidden",
		"CLUSTER_SECRET_KEY": "hidden",
		"LOG_LEVEL":          "loud",
		"OTEL_SAMPLE_RATIO":  "2",
		"REDIS_ADDR":         "redis://:hidden@redis",
		"TRUSTED_PROXIES":    "10.0.0.1,nginx",
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Parse([]byte(oldestConfig), deployment(name, value))

			got := fmt.Sprint(err)
			if !strings.HasSuffix(got, "(from the environment variable "+name+")") || strings.Count(got, name) != 1 {
				t.Errorf("got %s, want an error that names %s once, at its end", got, name)
			}
			if strings.Contains(got, "hidden") {
				t.Errorf("the error shows a secret: %s", got)
			}
		})
	}
}

// A CI runner checks the file without the variables of the deployment. A timeout without an address has no effect,
// which is an error. But the deployment may set REDIS_ADDR.
func TestIncompleteCheckAllowsForEnvironmentDefaults(t *testing.T) {
	t.Parallel()

	text := []byte("redis: {timeout_ms: 100}")
	if _, err := ParseIncomplete(file.Contents{Text: text}, nil); err != nil {
		t.Error(err)
	}
	if _, err := Parse(text, nil); err == nil {
		t.Error("a node without Redis accepts its timeout")
	}
}

// The health check needs only the port, and must find it even while the rest of the file is broken.
func TestHealthCheckFindsPortInEnvironment(t *testing.T) {
	t.Setenv("PORT", "1234")

	for text, want := range map[string]int{
		"routes: []":                      1234,
		"routes: [":                       1234,
		"server: {":                       1234,
		"server: {port: 5678}\nroutes: [": 5678,
	} {
		ports, err := LoadPorts(writeTempFile(t, text))
		if err != nil || ports.Server.Port != want {
			t.Errorf("%q: got the port %d and %v, want %d", text, ports.Server.Port, err, want)
		}
	}
}

// Each variable that supplies a default has a row in the reference, and Docker Compose passes it on to the nodes.
func TestEnvironmentDefaultsAreDocumentedAndPassedOn(t *testing.T) {
	t.Parallel()

	expect := func(path, want string) {
		t.Helper()
		if !strings.Contains(readFile(t, "../../"+path), want) {
			t.Errorf("%s lacks %q", path, want)
		}
	}

	// The configuration of an empty file, only to list the variables.
	cfg := Config{source: new(strictyaml.Document)}
	for _, setting := range cfg.environmentDefaults() {
		expect("docs/reference/configuration.md", fmt.Sprintf("| `%s` | `%s` |", setting.variable, setting.key))
		expect("docker-compose.yml", "  "+setting.variable+":")
	}
}

// linkVariables returns the names and values that Kubernetes defines for a Service, and Docker for a linked container.
func linkVariables(service, protocol string) []string {
	address := protocol + "://10.96.0.7:80"
	port := service + "_PORT_80_" + strings.ToUpper(protocol)
	return []string{
		service + "_SERVICE_HOST", "10.96.0.7",
		service + "_SERVICE_PORT", "80",
		service + "_SERVICE_PORT_HTTP", "80",
		service + "_NAME", "/gateway/link",
		service + "_ENV_FILE", "/missing",
		service + "_PORT", address,
		port, address,
		port + "_PROTO", protocol,
		port + "_PORT", "80",
		port + "_ADDR", "10.96.0.7",
	}
}

// A Service called "admin" makes Kubernetes set ADMIN_PORT=tcp://10.96.0.7:80, which is not meant for the gateway.
func TestServiceLinksAreIgnored(t *testing.T) {
	t.Parallel()

	// Each prefix of a variable could be the name of a Service. The configuration of an empty file lists the variables.
	var services []string
	empty := Config{source: new(strictyaml.Document)}
	for _, setting := range empty.environmentDefaults() {
		words := strings.Split(setting.variable, "_")
		for i := range words {
			services = append(services, strings.Join(words[:i+1], "_"))
		}
	}

	for _, protocol := range []string{"tcp", "udp", "sctp"} {
		var variables []string
		for _, service := range services {
			variables = append(variables, linkVariables(service, protocol)...)
		}

		cfg, err := Load("../../config.yaml", env(variables...))
		if err != nil {
			t.Fatalf("%s: %v", protocol, err)
		}
		if used := cfg.FromEnvironment(); len(used) > 0 {
			t.Errorf("%s: got settings from %v, want none", protocol, used)
		}
	}

	// A number in the same variable is a setting.
	cfg, err := Load("../../config.yaml", env("ADMIN_PORT", "1234"))
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Admin.Port != 1234 {
		t.Errorf("got the admin port %d, want 1234", cfg.Admin.Port)
	}
}

func TestOnlySecretDefaultsComeFromFiles(t *testing.T) {
	t.Parallel()

	const hidden = "hidden-in-a-secret-file"
	path := writeTempFile(t, hidden)

	// Every variable gets a twin that ends in _FILE. Only the secrets may be read from it; the values that deployment
	// gives them are emptied for that. The configuration of an empty file lists the variables.
	variables := []string{"ADMIN_TOKEN", "", "REDIS_PASSWORD", "", "CLUSTER_SECRET_KEY", "", "LOG_LEVEL", "warn"}
	empty := Config{source: new(strictyaml.Document)}
	for _, setting := range empty.environmentDefaults() {
		variables = append(variables, setting.variable+"_FILE", path)
	}
	// Another program may use this name for the level of its log file. It must be ignored, and not be opened.
	variables = append(variables, "LOG_LEVEL_FILE", "debug")

	cfg, err := Parse([]byte("routes: []"), deployment(variables...))
	if err != nil {
		t.Fatal(err)
	}
	for key, got := range map[string]string{
		"admin.token":        string(cfg.Admin.Token),
		"redis.password":     string(cfg.Redis.Password),
		"cluster.secret_key": string(cfg.Cluster.SecretKey[0]),
	} {
		if got != hidden {
			t.Errorf("%s is %q, want %q from the file", key, got, hidden)
		}
	}
	if cfg.Log.Level != "warn" {
		t.Errorf("got the log level %q, want warn", cfg.Log.Level)
	}

	// A variable that the configuration names can always come from a file.
	cfg = mustParse(t, `log: {level: "${LOG_LEVEL}"}`, "LOG_LEVEL_FILE", writeTempFile(t, "debug"))
	if cfg.Log.Level != "debug" {
		t.Errorf("got the log level %q, want debug", cfg.Log.Level)
	}
}

// If every address is a trusted proxy, any client can forge its address. A variable may be meant for another program,
// so that is an error there. What the operator has written into the file gets a warning. "default" means that the file
// omits the key, so that TRUSTED_PROXIES supplies it.
func TestTrustingEveryAddress(t *testing.T) {
	t.Parallel()
	const refused = "server.trusted_proxies: must list only your proxies"
	const warned = "server.trusted_proxies has a /0"

	tests := []struct {
		name, text           string
		variable             string // TRUSTED_PROXIES
		wantErr, wantWarning string
	}{
		{name: "default", text: "routes: []", variable: "0.0.0.0/0", wantErr: refused},
		{name: "default with IPv6", text: "routes: []", variable: "10.0.0.1, ::/0", wantErr: refused},
		{name: "default with mapped IPv4", text: "routes: []", variable: "::ffff:0.0.0.0/96", wantErr: refused},
		{name: "default with a private network", text: "routes: []", variable: "10.0.0.0/8"},
		{name: "unused default", text: "server: {trusted_proxies: []}", variable: "0.0.0.0/0"},
		{name: "written", text: "server: {trusted_proxies: [0.0.0.0/0]}", wantWarning: warned},
		{
			name:        "written variable",
			text:        `server: {trusted_proxies: "${TRUSTED_PROXIES}"}`,
			variable:    "0.0.0.0/0",
			wantWarning: warned,
		},
		{
			name:        "admin port",
			text:        "admin: {trusted_proxies: [0.0.0.0/0]}",
			wantWarning: "admin.trusted_proxies has a /0",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg, err := Parse([]byte(test.text), deployment("TRUSTED_PROXIES", test.variable))

			checkErrorPrefix(t, test.text, err, test.wantErr)
			if err != nil {
				checkErrorContains(t, test.text, err, "from the environment variable TRUSTED_PROXIES")
				return
			}
			checkFirstWarning(t, cfg, test.wantWarning)
		})
	}
}
