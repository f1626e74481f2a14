package tests

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const middlewareGuide = "docs/middleware.md"

// The guide for people's own functions works in a module outside of this repository.
func TestMiddlewareGuide(t *testing.T) {
	t.Parallel()
	harness.Require(t, "guide for functions", "bash", "curl")
	blocks := harness.CommandBlocks(t, filepath.Join("..", middlewareGuide), "")
	if len(blocks) != 2 {
		t.Fatalf("the guide has %d blocks of commands, want one that builds and one that runs the gateway", len(blocks))
	}
	p := newFunctionsProject(t)
	p.run(blocks[0], "config.yaml is valid")
	p.run("go test . && gofmt -d *.go", `^ok\s+\S+\s+\S+\n$`)
	p.run("sed s/tenant/tennant/ config.yaml >wrong.yaml; ! ./my-gateway -check wrong.yaml", `must be a middleware in this binary \(github, slack, stripe, tenant\), got "tennant"`)
	p.run(blocks[1], `(?s)400 Bad Request.*"title":"X-Tenant is missing.".*200 OK.*X-Served-For: acme`)
	p.run("curl -s http://127.0.0.1:8080/metrics", `gateway_middleware_duration_seconds_count{middleware="tenant"} 2`)

	client := &http.Transport{Protocols: new(http.Protocols)}
	client.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(client.CloseIdleConnections)
	t.Run("HTTP/2", func(t *testing.T) {
		if resp, _ := p.post(t, client, "/orders/1", ""); resp.StatusCode != 400 {
			t.Errorf("without a tenant: got %v, want a 400", resp)
		}
		if resp, _ := p.post(t, client, "/orders/1", "", "X-Tenant", "acme"); resp.StatusCode != 200 || resp.Header.Get("X-Served-For") != "acme" {
			t.Errorf("got %v, want a 200 with the header of the middleware", resp)
		}
	})
	t.Run("gRPC", func(t *testing.T) {
		const message = "\x00\x00\x00\x00\x07\n\x05hello"
		headers := []string{"Content-Type", "application/grpc", "Te", "trailers"}
		if resp, _ := p.post(t, client, "/echo.Echo/Call", message, headers...); resp.Header.Get("Grpc-Message") != "X-Tenant is missing." {
			t.Errorf("without a tenant: got %v, want a status of gRPC", resp)
		}
		resp, body := p.post(t, client, "/echo.Echo/Call", message, append(headers, "X-Tenant", "acme")...)
		if body != message || resp.Trailer.Get("Grpc-Status") != "0" || resp.Header.Get("X-Served-For") != "acme" {
			t.Errorf("got %v and %q, want the message with the header of the middleware", resp, body)
		}
	})
	t.Run("webhooks", func(t *testing.T) {
		now := time.Now().Unix()
		mac := hmac.New(sha256.New, []byte("secret of Slack"))
		fmt.Fprintf(mac, "v0:%d:Hello, World!", now)
		for user, headers := range map[string][]string{
			"github": {"X-Hub-Signature-256", "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"}, // from its documentation
			"slack":  {"X-Slack-Request-Timestamp", fmt.Sprint(now), "X-Slack-Signature", fmt.Sprintf("v0=%x", mac.Sum(nil))},
		} {
			var request struct{ Headers http.Header }
			resp, body := p.post(t, client, "/"+user, "Hello, World!", headers...)
			if err := json.Unmarshal([]byte(body), &request); err != nil || request.Headers.Get("X-User-Id") != user {
				t.Errorf("%s: got %v and %s, want that the upstream gets the user", user, resp, body)
			}
			if resp, _ := p.post(t, client, "/"+user, "Hello, world!", headers...); resp.StatusCode != 401 {
				t.Errorf("%s: another body got %v, want a 401", user, resp)
			}
		}
	})
}

// functionsProject is the directory in which somebody follows the guide.
type functionsProject struct {
	t       *testing.T
	dir     string
	gateway string // address
	adapt   *strings.Replacer
}

// newFunctionsProject saves the files of the guide, with free ports, and with routes for gRPC and for the partners in the table.
func newFunctionsProject(t *testing.T) *functionsProject {
	t.Helper()
	checkout, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	ports := testutil.Ports(t, 2)
	p := &functionsProject{t: t, dir: t.TempDir(), gateway: testutil.Loopback(ports[0])}
	service := testutil.Loopback(ports[1])
	p.adapt = strings.NewReplacer("=../gateway", "="+checkout, "127.0.0.1:8080", p.gateway, "127.0.0.1:9000", service)

	page := read(t, middlewareGuide)
	files := functionsFiles(t)
	partners, names := "package main\n\nimport \"os\"\n", `"tenant": tenant, "stripe": stripe.verify`
	files["config.yaml"] += `  - {path: "/echo.Echo/*", upstream: "h2c://` + service + "\", middleware: [tenant]}\n"
	for _, row := range regexp.MustCompile("(?m)^\\| \\[(GitHub|Slack)\\]\\S+ \\| `(.+?)` \\| `(.+?)` \\| (?:`(.+)`)?").FindAllStringSubmatch(page, -1) {
		name := strings.ToLower(row[1])
		partners += fmt.Sprintf("\nvar %s = webhook{%q, os.Getenv(%q), %q, %q, %q}\n", name, name, row[1], row[2], row[3], row[4])
		names += fmt.Sprintf(", %q: %s.verify", name, name)
		files["config.yaml"] += fmt.Sprintf("  - {path: /%s, upstream: \"http://%s\", middleware: [%s]}\n", name, service, name)
	}
	files["partners.go"] = partners
	imports, _, _ := strings.Cut(read(t, "cmd/demo/greet.go"), "// greet ")
	_, greet, _ := strings.Cut(read(t, "docs/tutorial.md"), "```go\n")
	greet, _, _ = strings.Cut(greet, "```")
	files["greet.go"] = imports + greet // is only compiled
	files["main.go"] = strings.Replace(files["main.go"], `"tenant": tenant`, names, 1)
	files["config.yaml"] += fmt.Sprintf("server: {host: 127.0.0.1, port: %d}\nadmin: {port: 0}\n", ports[0])
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(p.dir, name), []byte(p.adapt.Replace(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

// functionsFiles returns the files that the guide contains.
func functionsFiles(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, match := range regexp.MustCompile("(?is)save this as `(.+?)`.*?\n```\\w+\n(.*?)```\n").FindAllStringSubmatch(read(t, middlewareGuide), -1) {
		files[match[1]] = match[2]
	}
	if len(files) != 5 {
		t.Fatalf("the guide has %d files, want 5", len(files))
	}
	return files
}

// run runs commands that must succeed and print something. What they start in the background runs until the test ends.
func (p *functionsProject) run(commands, want string) {
	p.t.Helper()
	output := filepath.Join(p.dir, "output")
	const script = `exec >output 2>&1; set -e
sleep() { for i in {1..300}; do if curl -sf $GATEWAY/health && curl -s $SERVICE; then return; fi; command sleep 0.1; done >/dev/null; }
`
	cmd := exec.Command("bash", "-c", p.adapt.Replace(strings.NewReplacer("$GATEWAY", "127.0.0.1:8080", "$SERVICE", "127.0.0.1:9000").Replace(script)+commands))
	cmd.Dir = p.dir
	// With the flags of make test, the packages of the gateway are compiled already.
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-pgo=off -ldflags=-w -vet=off", "GitHub=It's a Secret to Everybody", "Slack=secret of Slack")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	err := cmd.Run()
	p.t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }) // usually, nothing runs any more
	text, _ := os.ReadFile(output)
	if err != nil || !regexp.MustCompile(want).Match(text) {
		p.t.Fatalf("these commands printed\n%s\nwith the result %v, want %q:\n%s", text, err, want, commands)
	}
}

// post sends a request to the gateway and returns the response with its body.
func (p *functionsProject) post(t *testing.T, client http.RoundTripper, path, body string, headers ...string) (resp *http.Response, text string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+p.gateway+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err = client.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	received, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(received)
}
