package config

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// deployment returns variables like those of Docker Compose, and more names and values.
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

func TestEnvironmentMakesFirstDescriptionACluster(t *testing.T) {
	t.Parallel()

	lookup := deployment("PORT", "1234", "ADMIN_TOKEN", "", "ADMIN_TOKEN_FILE", writeTempFile(t, "hidden-in-a-secret-file"))
	cfg, err := Parse([]byte(firstDescription), lookup)
	if err != nil {
		t.Fatal(err)
	}

	got := fmt.Sprintln(cfg.Server.Port, cfg.Server.TrustedProxies, string(cfg.Admin.Token),
		cfg.Redis.Addrs, cfg.Cluster.Join, string(cfg.Cluster.SecretKey[0]), cfg.Log.Level)
	want := "8080 [10.0.0.1 10.0.0.2] hidden-in-a-secret-file [redis:6379] [gateway:7946] hidden,cluster,key info\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if shown := fmt.Sprint(cfg.Redacted()); strings.Contains(shown, "hidden") {
		t.Errorf("a secret is shown: %s", shown)
	}
}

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

func TestErrorInDefaultNamesItsVariable(t *testing.T) {
	t.Parallel()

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
			_, err := Parse([]byte(firstDescription), deployment(name, value))

			got := fmt.Sprint(err)
			namesVariable := strings.HasSuffix(got, "(from the environment variable "+name+")")
			if !namesVariable || strings.Count(got, name) != 1 || strings.Contains(got, "hidden") {
				t.Errorf("got %s", got)
			}
		})
	}
}

// A CI runner checks the file without the variables of the deployment.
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

func TestHealthCheckFindsPortInEnvironment(t *testing.T) {
	t.Setenv("PORT", "1234")

	for text, want := range map[string]int{
		"routes: []":                      1234,
		"routes: [":                       1234,
		"server: {":                       1234,
		"server: {port: 5678}\nroutes: [": 5678,
	} {
		server, err := LoadServer(writeTempFile(t, text))
		if err != nil || server.Port != want {
			t.Errorf("%q: got the port %d and %v, want %d", text, server.Port, err, want)
		}
	}
}

func TestEnvironmentDefaultsAreDocumentedAndPassedOn(t *testing.T) {
	t.Parallel()

	expect := func(path, want string) {
		t.Helper()

		text, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q", path, want)
		}
	}

	cfg := Config{source: new(strictyaml.Document)}
	for _, setting := range cfg.environmentDefaults() {
		expect("docs/reference/environment.md", fmt.Sprintf("| `%s` | `%s` |", setting.variable, setting.key))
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

func TestServiceLinksAreIgnored(t *testing.T) {
	t.Parallel()

	// Each prefix of a variable could be the name of a Service.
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

	variables := []string{"ADMIN_TOKEN", "", "REDIS_PASSWORD", "", "CLUSTER_SECRET_KEY", "", "LOG_LEVEL", "warn"}
	empty := Config{source: new(strictyaml.Document)}
	for _, setting := range empty.environmentDefaults() {
		variables = append(variables, setting.variable+"_FILE", path)
	}
	variables = append(variables, "LOG_LEVEL_FILE", "debug")

	cfg, err := Parse([]byte("routes: []"), deployment(variables...))
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Admin.Token != hidden || cfg.Redis.Password != hidden || cfg.Cluster.SecretKey[0] != hidden {
		t.Error("a secret was not read from its file")
	}
	if cfg.Log.Level != "warn" {
		t.Errorf("got the log level %q, want warn", cfg.Log.Level)
	}

	// A variable that the configuration names can always come from a file.
	cfg, err = Parse([]byte(`log: {level: "${LOG_LEVEL}"}`), env("LOG_LEVEL_FILE", writeTempFile(t, "debug")))
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Log.Level != "debug" {
		t.Errorf("got the log level %q, want debug", cfg.Log.Level)
	}
}

func TestTrustingEveryAddress(t *testing.T) {
	t.Parallel()
	f := func(name, text, variable, want string) {
		t.Run(name, func(t *testing.T) {
			cfg, err := Parse([]byte(text), deployment("TRUSTED_PROXIES", variable))

			got := fmt.Sprint("error: ", err)
			if err == nil {
				got = fmt.Sprint("warnings: ", cfg.Warnings())
			}
			if !strings.HasPrefix(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
			if err != nil && !strings.Contains(got, "from the environment variable TRUSTED_PROXIES") {
				t.Errorf("the error does not name the variable: %v", err)
			}
		})
	}
	const (
		omitted  = "routes: []"
		refused  = "error: server.trusted_proxies: must list only your proxies"
		warned   = "warnings: [server.trusted_proxies has a /0"
		accepted = "warnings: []"
	)

	f("default", omitted, "0.0.0.0/0", refused)
	f("default with IPv6", omitted, "10.0.0.1, ::/0", refused)
	f("default with mapped IPv4", omitted, "::ffff:0.0.0.0/96", refused)
	f("default with a private network", omitted, "10.0.0.0/8", accepted)
	f("unused default", "server: {trusted_proxies: []}", "0.0.0.0/0", accepted)
	f("written", "server: {trusted_proxies: [0.0.0.0/0]}", "", warned)
	f("written variable", `server: {trusted_proxies: "${TRUSTED_PROXIES}"}`, "0.0.0.0/0", warned)
	f("admin port", "admin: {trusted_proxies: [0.0.0.0/0]}", "", "warnings: [admin.trusted_proxies has a /0")
}
