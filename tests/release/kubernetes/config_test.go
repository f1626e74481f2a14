package kubernetes

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"sigs.k8s.io/yaml"
)

// settings is what the manifests must agree with.
type settings struct {
	Server struct {
		Port           int64
		DrainDelayMS   int64 `json:"drain_delay_ms"`
		DrainTimeoutMS int64 `json:"drain_timeout_ms"`
	}
	Admin struct{ Port int64 }
	Redis struct {
		MinNodes int32 `json:"min_nodes"`
	}
	Cluster struct {
		Bind string
		Join []string
	}
}

func (o *objects) config(t *testing.T) settings {
	t.Helper()
	var s settings
	if err := yaml.Unmarshal([]byte(o.text(t)), &s); err != nil {
		t.Fatal(err)
	}
	return s
}

func (o *objects) text(t *testing.T) string {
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
	cmd := exec.Command("go", "build", "-pgo=off", "-o", dir, "./cmd/gateway")
	cmd.Dir = "../../.."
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

// strong returns a secret of each kind, like the ones that docs/operate/kubernetes.md generates.
func strong() map[string]string {
	s := base64.StdEncoding.EncodeToString([]byte("0123456789abcdef0123456789abcdef"))
	return map[string]string{"JWT_SECRET": s, "ADMIN_TOKEN": s, "CLUSTER_SECRET_KEY": s}
}

// gateway returns a gateway command with the container's environment and the secrets.
func gateway(t *testing.T, o *objects, secrets map[string]string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatalf("cannot build the gateway: %v", err)
	}
	_, c := o.pod(t)
	if len(c.EnvFrom) != 1 || c.EnvFrom[0].SecretRef == nil || c.EnvFrom[0].SecretRef.Name != "gateway" {
		t.Fatalf("the container takes its environment from %+v, want Secret gateway", c.EnvFrom)
	}
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = []string{}
	for name, value := range secrets {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	for name, value := range environment(c) {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

func write(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A gateway with the configuration of the ConfigMap responds to the probes, and to Prometheus only with
// the token.
func TestGatewayRespondsToProbes(t *testing.T) {
	t.Parallel()
	o, err := renderChart(map[string]any{"config": map[string]any{
		"server":  map[string]any{"host": "127.0.0.1", "port": 0},
		"admin":   map[string]any{"host": "127.0.0.1", "port": 0},
		"cluster": map[string]any{"bind": "127.0.0.1:0", "advertise": "", "join": []any{}},
		"redis":   map[string]any{"addrs": []any{}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	data, admin := start(t, gateway(t, o, strong(), "-config", write(t, o.text(t))))
	_, c := o.pod(t)
	token := strong()["ADMIN_TOKEN"]
	expect := func(addr, path, token string, want int) {
		t.Helper()
		if status, body := get(t, "http://"+addr+path, token); status != want {
			t.Errorf("%s: got status %d, want %d\n%s", path, status, want, body)
		}
	}
	for _, probe := range []string{c.StartupProbe.HTTPGet.Path, c.LivenessProbe.HTTPGet.Path, c.ReadinessProbe.HTTPGet.Path} {
		expect(data, probe, "", 200)
	}
	if c.LivenessProbe.HTTPGet.Path != "/health" || c.ReadinessProbe.HTTPGet.Path != "/ready" || c.ReadinessProbe.HTTPGet.Port.StrVal != "http" || c.LivenessProbe.HTTPGet.Port.StrVal != "http" {
		t.Errorf("the probes are %+v and %+v, want /health and /ready on port http", c.LivenessProbe.HTTPGet, c.ReadinessProbe.HTTPGet)
	}
	expect(data, "/metrics", "", 404)
	expect(data, "/docs", "", 404)
	expect(admin, "/metrics", "", 401)
	expect(admin, "/metrics", token, 200)
	expect(admin, "/cluster", token, 200)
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

func get(t *testing.T, url, token string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := http.DefaultClient.Do(req)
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
