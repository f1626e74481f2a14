package compose

import (
	"context"
	"crypto/tls"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	productionGuide  = "docs/operate/compose-production.md"
	defaultGossipKey = "development-only-gossip-key"
)

// operator sells an API on a running stack, and follows the guide to production.
type operator struct {
	*seller

	key    string // of the only customer
	served int    // requests of the customer that got a 200

	caFile, caKeyFile string
	certificates      int         // how many have been issued
	httpsPort         string      // on this machine
	tls               *tls.Config // nil until the traffic uses HTTPS
}

func startOperator(t *testing.T) *operator {
	t.Helper()
	o := &operator{seller: startSeller(t, productionRoutes)}
	o.caFile, o.caKeyFile = testutil.WriteCertificate(t, t.TempDir(), "authority")
	o.key = o.shell("gateway keys add acme-web --claim org=acme --claim plan=enterprise")

	if !strings.Contains(o.URL, o.subnet) {
		harness.NotRun(t, "the production checklist", "the addresses of containers cannot be reached from this machine")
	}
	return o
}

// step is a code block of the guide: the content of a file, or commands.
type step struct{ file, text string }

// steps returns the blocks of a section, without those that a test cannot run. changes are pairs of old and new text.
func (s *stack) steps(heading string, changes ...string) []step {
	s.t.Helper()

	page := string(testutil.Must(os.ReadFile(harness.Path(productionGuide))))
	_, section, _ := strings.Cut(page, "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	section = strings.NewReplacer(changes...).Replace(section)

	var steps []step
	for _, match := range regexp.MustCompile("(?s)```(\\w*)(?: title=\"(.*?)\")?\n(.*?)\n```").FindAllStringSubmatch(section, -1) {
		if match[1] != "console" {
			steps = append(steps, step{file: match[2], text: match[3]})
		}
	}
	if len(steps) == 0 {
		s.t.Fatalf("%s has no steps under %q", productionGuide, heading)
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
		case ".env":
			o.write(".env", o.read(".env")+step.text+"\n")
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

// editYAML returns when the gateways can see the change.
func (o *operator) editYAML(name string, edit func(map[string]any)) {
	o.t.Helper()
	file := map[string]any{}
	if err := yaml.Unmarshal([]byte(o.read(name)), &file); err != nil {
		o.t.Fatal(err)
	}

	edit(file)
	o.write(name, string(testutil.Must(yaml.Marshal(file))))
	testutil.Eventually(o.t, "the gateways have the current config.yaml", func() bool {
		return o.exec("config", "cat /gateway/config.yaml") == strings.TrimSpace(o.read("config.yaml"))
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

func (o *operator) adminToken() string { return strings.TrimSpace(o.read("secrets/admin_token")) }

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
		resp := harness.Request(o.t, "GET", o.adminURL+"/cluster", "", "Authorization", "Bearer "+o.adminToken())
		if resp.Status != http.StatusOK {
			return false
		}

		var cluster harness.Cluster
		resp.JSON(o.t, &cluster)
		return len(cluster.Members) == 3 && !slices.ContainsFunc(cluster.Members, func(m harness.Member) bool { return !condition(m) })
	})
}

// watchRefusedLogins reads the ACL log of a Redis container until ctx ends, and returns the last entries that it has seen.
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
