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

// strong returns a secret of each kind, like the ones that docs/operate/kubernetes.md generates.
func strong() map[string]string {
	s := base64.StdEncoding.EncodeToString([]byte("0123456789abcdef0123456789abcdef"))
	return map[string]string{"JWT_SECRET": s, "ADMIN_TOKEN": s, "CLUSTER_SECRET_KEY": s}
}

// gateway returns a gateway command with the container's environment. The variables add secrets or replace values.
func gateway(t *testing.T, o *objects, variables map[string]string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatalf("cannot build the gateway: %v", err)
	}
	_, c := o.pod(t)
	if len(c.EnvFrom) == 0 || c.EnvFrom[0].SecretRef == nil || c.EnvFrom[0].SecretRef.Name != "gateway" {
		t.Fatalf("the container takes its environment from %+v, want Secret gateway", c.EnvFrom)
	}
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = []string{}
	for name, value := range environment(c) {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	for name, value := range variables {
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
// a token.
func TestGatewayRespondsToProbes(t *testing.T) {
	t.Parallel()
	for name, values := range map[string]string{"plain": "", "TLS": tlsValues(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := render(t, values, `{redis: {enabled: false}, podMonitor: {enabled: true}, config: {cluster: {join: []}}}`)
			secrets := o.secret()
			secrets["POD_IP"] = "127.0.0.1"
			local := strings.NewReplacer("0.0.0.0", "127.0.0.1", "8080", "0", "9901", "0", "7946", "0")
			text := regexp.MustCompile(`(?m)^  (host|port|bind): .*`).ReplaceAllStringFunc(o.text(t), local.Replace)
			data, admin := start(t, gateway(t, o, secrets, "-config", write(t, text)))
			expect := func(url, token string, want int) {
				t.Helper()
				if status, body := get(t, url, token); status != want {
					t.Errorf("%s: got status %d, want %d\n%s", url, status, want, body)
				}
			}
			_, c := o.pod(t)
			for probe, path := range map[*corev1.Probe]string{
				c.StartupProbe:   "/health",
				c.LivenessProbe:  "/health",
				c.ReadinessProbe: "/ready",
			} {
				if probe.HTTPGet.Path != path || probe.HTTPGet.Port.StrVal != "http" {
					t.Errorf("got the probe %+v, want %s on the port http", probe.HTTPGet, path)
				}
				expect(string(probe.HTTPGet.Scheme)+"://"+data+path, "", 200)
			}
			data = string(c.ReadinessProbe.HTTPGet.Scheme) + "://" + data
			admin = "http://" + admin
			expect(data+"/api/status", "", 200)
			expect(data+"/metrics", "", 404)
			expect(data+"/docs", "", 404)
			expect(admin+"/metrics", "", 401)
			expect(admin+"/metrics", secrets["METRICS_TOKEN"], 200)
			expect(admin+"/cluster", secrets["ADMIN_TOKEN"], 200)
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
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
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
