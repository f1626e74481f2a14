package kubernetes

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// settings is what the manifests must agree with.
type settings struct {
	Server struct {
		Port           int64
		HTTPPort       int64 `json:"http_port"`
		DrainDelayMS   int64 `json:"drain_delay_ms"`
		DrainTimeoutMS int64 `json:"drain_timeout_ms"`
	}
	Admin struct {
		Port   int64
		Tokens []struct{ Name, Role string }
	}
	Redis struct {
		MinNodes int32 `json:"min_nodes"`
	}
	Cluster struct {
		Bind string
		Join []string
	}
}

// config returns the gateway's settings from the ConfigMap.
func (o *objects) config(t *testing.T) settings {
	t.Helper()
	var s settings
	if err := yaml.Unmarshal([]byte(o.configText(t)), &s); err != nil {
		t.Fatal(err)
	}
	return s
}

// configText returns config.yaml from the ConfigMap.
func (o *objects) configText(t *testing.T) string {
	t.Helper()
	c := o.configs["gateway"]
	if c == nil || c.Data["config.yaml"] == "" {
		t.Fatal("want a ConfigMap gateway with config.yaml; a suffix of its name would restart the pods")
	}
	return c.Data["config.yaml"]
}

// program is the gateway, built once.
var program = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "gateway")
	if err != nil {
		return "", err
	}
	cmd := exec.Command("go", "build", "-o", dir, "./cmd/gateway")
	cmd.Dir = harness.Path(".")
	if out, err := cmd.CombinedOutput(); err != nil {
		return dir, fmt.Errorf("%w\n%s", err, out)
	}
	return filepath.Join(dir, "gateway"), nil
})

func TestMain(m *testing.M) {
	code := m.Run()
	if path, _ := program(); path != "" {
		_ = os.RemoveAll(filepath.Dir(path))
	}
	os.Exit(code)
}

// strongSecrets returns a secret of each kind, like the ones that docs/operate/kubernetes.md generates.
func strongSecrets() map[string]string {
	s := base64.StdEncoding.EncodeToString([]byte("0123456789abcdef0123456789abcdef"))
	return map[string]string{"JWT_SECRET": s, "ADMIN_TOKEN": s, "CLUSTER_SECRET_KEY": s}
}

// gatewayCommand returns a command that runs the gateway with the container's environment. The variables add secrets or
// replace values.
func gatewayCommand(t *testing.T, chart *objects, variables map[string]string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatalf("cannot build the gateway: %v", err)
	}
	_, container := chart.pod(t)
	sources := container.EnvFrom
	if len(sources) == 0 || sources[0].SecretRef == nil || sources[0].SecretRef.Name != "gateway" {
		t.Fatalf("the container takes its environment from %+v, want Secret gateway", sources)
	}

	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = []string{}
	for name, value := range environment(container) {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	cmd.Env = append(cmd.Env, "STATE_DIRECTORY="+t.TempDir()) // in place of the pod's volume
	for name, value := range variables {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

// writeConfig writes a configuration to a temporary file, and returns its path.
func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A gateway with the configuration of the ConfigMap responds to the probes, and to Prometheus only with a token.
func TestGatewayRespondsToProbes(t *testing.T) {
	t.Parallel()

	const monitoredNodeWithoutPeers = `
redis: {enabled: false}
podMonitor: {enabled: true}
config:
  cluster: {join: []}
`
	// The gateway runs on this machine, so it listens on free ports of the loopback address instead.
	listenerKeys := regexp.MustCompile(`(?m)^  (host|port|bind): .*`)
	toFreeLocalPorts := strings.NewReplacer("0.0.0.0", "127.0.0.1", "8080", "0", "9901", "0", "7946", "0")

	// The probes avoid the data port if they can. An overloaded pod is slow to accept connections there, so it would be
	// restarted, and all pods would leave the Service at once.
	const hiddenAdminPort = "config: {admin: {host: 127.0.0.1}}"
	tests := []struct {
		name          string
		values        []string
		scheme        string // of the data port
		wantProbePort string
	}{
		{name: "plain", scheme: "http", wantProbePort: "admin"},
		{name: "TLS", values: []string{tlsValues(t)}, scheme: "https", wantProbePort: "admin"},
		{
			name:          "TLS and an admin port on loopback",
			values:        []string{tlsValues(t), hiddenAdminPort},
			scheme:        "https",
			wantProbePort: "http",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			chart := render(t, append(test.values, monitoredNodeWithoutPeers)...)
			_, container := chart.pod(t)
			variables := chart.secret()
			variables["POD_IP"] = "127.0.0.1" // the address that it advertises for gossip
			config := listenerKeys.ReplaceAllStringFunc(chart.configText(t), toFreeLocalPorts.Replace)

			dataAddr, adminAddr := start(t, gatewayCommand(t, chart, variables, "-config", writeConfig(t, config)))

			expectStatus := func(url, token string, want int) {
				t.Helper()
				if status, body := get(t, url, token); status != want {
					t.Errorf("%s: got status %d, want %d\n%s", url, status, want, body)
				}
			}
			const noToken = ""

			probedAddr := map[string]string{"http": dataAddr, "admin": adminAddr}[test.wantProbePort]
			for probe, path := range map[*corev1.Probe]string{
				container.StartupProbe:   "/health",
				container.LivenessProbe:  "/health",
				container.ReadinessProbe: "/ready",
			} {
				if probe.HTTPGet.Path != path || probe.HTTPGet.Port.StrVal != test.wantProbePort {
					t.Errorf("got the probe %+v, want %s on the port %s", probe.HTTPGet, path, test.wantProbePort)
				}
				expectStatus(string(probe.HTTPGet.Scheme)+"://"+probedAddr+path, noToken, 200)
			}

			// The public port serves the chart's default route, but nothing about the gateway itself.
			data := test.scheme + "://" + dataAddr
			expectStatus(data+"/api/status", noToken, 200)
			expectStatus(data+"/metrics", noToken, 404)
			expectStatus(data+"/docs", noToken, 404)

			// The chart's Secret has a token for the PodMonitor, and one for operators.
			admin := "http://" + adminAddr
			expectStatus(admin+"/metrics", noToken, 401)
			expectStatus(admin+"/metrics", variables["METRICS_TOKEN"], 200)
			expectStatus(admin+"/cluster", variables["ADMIN_TOKEN"], 200)
		})
	}
}

// start runs the gateway until the test ends. It returns the addresses of its ports, which are in its
// log.
func start(t *testing.T, cmd *exec.Cmd) (data, admin string) {
	t.Helper()
	log, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	lines := bufio.NewScanner(log)
	for lines.Scan() {
		t.Log(lines.Text())
		var line struct{ Message, Addr, Admin string }
		if json.Unmarshal(lines.Bytes(), &line) == nil && line.Message == "serving" {
			go func() { _, _ = io.Copy(io.Discard, log) }()
			return line.Addr, line.Admin
		}
	}
	t.Fatal("the gateway ended before it listened")
	return "", ""
}

// get returns the status and the body of a response. An empty token sends no Authorization header.
func get(t *testing.T, url, token string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	// Like the kubelet, this client does not verify certificates.
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
	}}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}
