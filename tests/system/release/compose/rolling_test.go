package compose

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testScaling replaces the two gateways that are left by a new version, and starts another one, while clients send
// requests. Half of these are POST requests, which must not be sent twice. gRPC is called at the same time.
func (s *stack) testScaling(t *testing.T) {
	client := newGRPCClient(t)
	url := s.published("nginx", "81")
	var calls sync.WaitGroup
	var ended atomic.Bool
	calls.Go(func() {
		count := 0
		for ; !ended.Load(); count++ {
			if err := callGRPC(client, url); err != nil {
				t.Errorf("call %d of gRPC: %v", count, err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		t.Logf("%d calls of gRPC", count)
	})
	defer calls.Wait()
	defer ended.Store(true)
	load := harness.Load{URLs: []string{s.URL + "/api/users/x"}, Rate: 60, Token: harness.Token(t, "ann")}
	var firstError sync.Once
	load.OnResponse = func(_ int, resp *http.Response, body string) {
		if resp.StatusCode != http.StatusOK {
			firstError.Do(func() { t.Logf("the first error: %s", body) })
		}
	}
	var posts harness.Results
	gets := during(t, load, func() {
		load.Method = http.MethodPost
		posts = during(t, load, func() {
			old := s.containers("gateway")
			s.env = append(s.env, "GATEWAY_VERSION="+newVersion)
			s.run(documented(t, "docs/operate/compose.md", "make rolling"))
			replaced := s.containers("gateway")
			if len(replaced) != 2 || containsAny(replaced, old) {
				t.Fatalf("the gateways were %v and are %v, want as many others", old, replaced)
			}
			const version = `{{index .Config.Labels "org.opencontainers.image.version"}}`
			if got := docker(t, "inspect", "--format", version, replaced[0]); got != newVersion {
				t.Errorf("the gateways have the version %q, want the new one, %s", got, newVersion)
			}
			s.scale(3)
			if now := s.containers("gateway"); len(now) != 3 || !containsAll(now, replaced) {
				t.Errorf("the gateways were %v and are %v, want another one beside them", replaced, now)
			}
		})
	})
	results := slices.Concat(gets, posts)
	t.Logf("%d requests in %s, the slowest took %s", len(results), gets.Duration(), results.Slowest().Took)
	for _, r := range results {
		if r.Status != 200 {
			t.Fatalf("%d of %d requests got status 200, want all; another one: %+v", results.Count(200), len(results), r)
		}
	}
}

func containsAny(list, others []string) bool {
	return slices.ContainsFunc(others, func(id string) bool { return slices.Contains(list, id) })
}

func containsAll(list, others []string) bool {
	return !slices.ContainsFunc(others, func(id string) bool { return !slices.Contains(list, id) })
}

// testRepeatedUp repeats the command that has started the stack, after an edit of config.yaml.
func (s *stack) testRepeatedUp(t *testing.T) {
	containers := func() []string {
		return slices.Sorted(slices.Values(slices.Concat(s.containers("gateway"), s.containers("nginx"))))
	}
	before := containers()

	// The tests have their build context in a separate directory.
	path := filepath.Join(buildContext(), "config.yaml")
	original := string(testutil.Must(os.ReadFile(path)))
	write := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Error(err)
		}
	}
	write(original + "# a comment\n")
	defer write(original)

	load := harness.Load{URLs: []string{s.URL + "/ready"}, Rate: 30}
	results := during(t, load, func() { s.run(documented(t, "README.md", "docker compose up")) })

	if after := containers(); !slices.Equal(before, after) {
		t.Errorf("the containers were %v, and are %v", before, after)
	}
	if len(results) == 0 || results.Count(200) != len(results) {
		t.Errorf("%d of %d requests got status 200, want all", results.Count(200), len(results))
	}
}
