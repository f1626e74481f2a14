package compose

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	composeGuide    = "docs/operate/compose.md"
	productionGuide = "docs/operate/compose-production.md"
	leakGuide       = "docs/operate/leaked-secrets.md"

	productionConfig = "config.production.yaml"
	defaultGossipKey = "development-only-gossip-key"
)

// operator sells an API, and follows the guides on Docker Compose in production.
type operator struct {
	*seller

	key    string // of the only customer
	served int    // requests of the customer that got a 200
	jwt    string // of a user; empty if no user sends requests

	files             string // a directory outside of the clone, for certificates and keys
	caFile, caKeyFile string
	httpPort          int // takes the place of port 80 of this machine
}

// newOperator publishes free ports on the loopback address instead of the ports 80 and 443 on all, and shortens the
// many restarts. Variables in the environment win over those in .env.
func newOperator(s *seller) *operator {
	s.t.Helper()
	o := &operator{seller: s, files: s.t.TempDir(), httpPort: testutil.Ports(s.t, 1)[0]}
	o.caFile, o.caKeyFile = testutil.WriteCertificate(s.t, o.files, "authority")
	o.env = append(o.env, "GATEWAY_BIND=127.0.0.1", fmt.Sprint("GATEWAY_HTTP_PORT=", o.httpPort), "DRAIN_DELAY_MS=2000")
	return o
}

// addCustomer creates the API key of the only customer, acme. It needs a running stack.
func (o *operator) addCustomer() {
	o.t.Helper()
	if !strings.Contains(o.URL, o.subnet) {
		harness.NotRun(o.t, "Compose in production", "the addresses of containers cannot be reached from this machine")
	}
	o.key = o.shell("gateway keys add acme-web --claim org=acme --claim plan=enterprise")
}

// step is a code block of a guide: the content of a file, or commands.
type step struct{ file, text string }

// steps returns the blocks of a section, without those that a test cannot run. changes are pairs of old and new text.
func (s *stack) steps(guide, heading string, changes ...string) []step {
	s.t.Helper()

	page := string(testutil.Must(os.ReadFile(harness.Path(guide))))
	_, section, _ := strings.Cut(page, "## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	section = strings.NewReplacer(changes...).Replace(section)

	codeBlock := regexp.MustCompile("(?s)```(\\w*)(?: title=\"(.*?)\")?\n(.*?)\n```")
	var steps []step
	for _, match := range codeBlock.FindAllStringSubmatch(section, -1) {
		language, title, text := match[1], match[2], match[3]
		if language != "console" {
			steps = append(steps, step{file: title, text: text})
		}
	}
	if len(steps) == 0 {
		s.t.Fatalf("%s has no steps under %q", guide, heading)
	}
	return steps
}

// follow does steps as a reader would, and returns the output of the last commands.
func (o *operator) follow(steps ...step) (output string) {
	o.t.Helper()
	for _, step := range steps {
		switch step.file {
		case "":
			output = o.shell(strings.ReplaceAll(step.text, "--scale gateway=3", "--scale gateway=3"+smallServices))
		case "deploy/prometheus/alertmanagers.yml":
			o.write(step.file, step.text)
		default:
			var example map[string]any
			if err := yaml.Unmarshal([]byte(step.text), &example); err != nil {
				o.t.Fatalf("%v in:\n%s", err, step.text)
			}
			o.editYAML(step.file, func(file map[string]any) { merge(file, example) })
		}
	}
	return output
}

// merge adds the keys of an example to a file. Sections are merged, and other values replaced.
func merge(file, example map[string]any) {
	for key, value := range example {
		section, hasSection := file[key].(map[string]any)
		addition, isSection := value.(map[string]any)
		if hasSection && isSection {
			merge(section, addition)
		} else {
			file[key] = value
		}
	}
}

// editYAML changes a file of the project, and returns when running gateways can see the change.
func (o *operator) editYAML(name string, edit func(map[string]any)) {
	o.t.Helper()
	file := map[string]any{}
	if err := yaml.Unmarshal([]byte(o.read(name)), &file); err != nil {
		o.t.Fatal(err)
	}

	edit(file)
	o.write(name, string(testutil.Must(yaml.Marshal(file))))
	if !strings.HasPrefix(name, "config.") || len(o.containers("config")) == 0 {
		return
	}

	testutil.Eventually(o.t, "the gateways have the current "+name, func() bool {
		return o.exec("config", "cat /gateway/config.yaml") == strings.TrimSpace(o.read(name))
	})
}

// read returns a file of the project, or "" if it does not exist.
func (o *operator) read(name string) string {
	o.t.Helper()
	text, err := os.ReadFile(filepath.Join(o.dir, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		o.t.Fatal(err)
	}
	return string(text)
}

// secret returns the value in a file of the directory secrets.
func (o *operator) secret(name string) string { return strings.TrimSpace(o.read("secrets/" + name)) }

// redisPassword returns the password in .env.
func (o *operator) redisPassword() string {
	return regexp.MustCompile(`REDIS_PASSWORD=(.*)`).FindStringSubmatch(o.read(".env"))[1]
}

// request sends a GET, and follows no redirect.
func (o *operator) request(path string, headers ...string) harness.Response {
	o.t.Helper()
	client := harness.Client{
		Timeout:       testutil.Timeout,
		Transport:     &http.Transport{TLSClientConfig: o.tls, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return testutil.Must(client.Send(o.t.Context(), http.MethodGet, o.URL+path, "", headers...))
}

// waitForMembers waits until the cluster page lists three nodes that all meet a condition.
func (o *operator) waitForMembers(what string, condition func(harness.Member) bool) {
	o.t.Helper()
	testutil.Eventually(o.t, "three nodes "+what, func() bool {
		token := o.secret("admin_token")
		resp := harness.Request(o.t, "GET", o.adminURL+"/cluster", "", "Authorization", "Bearer "+token)
		if resp.Status != http.StatusOK {
			return false
		}

		var cluster harness.Cluster
		resp.JSON(o.t, &cluster)
		fails := func(m harness.Member) bool { return !condition(m) }
		return len(cluster.Members) == 3 && !slices.ContainsFunc(cluster.Members, fails)
	})
}

// watchRefusedLogins reads the ACL log of a Redis container until ctx ends, and returns the last entries that it saw.
func watchRefusedLogins(ctx context.Context, container string) (entries string) {
	entries = "the log could not be read"
	for harness.Sleep(ctx, time.Second) {
		const script = `REDISCLI_AUTH=$REDIS_PASSWORD redis-cli acl log`
		if out, err := exec.Command("docker", "exec", container, "sh", "-c", script).Output(); err == nil {
			entries = strings.TrimSpace(string(out))
		}
	}
	return entries
}
