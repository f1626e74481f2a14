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

// testScaling replaces the two gateways that testKill has left by a new version, and starts a third one, while clients
// send GET requests, POST requests, each on a new connection, and gRPC calls. None of them may fail.
func (s *stack) testScaling(t *testing.T) {
	stopCalls := keepCallingGRPC(t, s.published("nginx", "8080"))
	defer stopCalls()

	var firstError sync.Once
	getLoad := harness.Load{
		URLs:  []string{s.URL + "/api/users/x"},
		Rate:  60,
		Token: harness.Token(t, "ann"),
		OnResponse: func(_ int, resp *http.Response, body string) {
			if resp.StatusCode != http.StatusOK {
				firstError.Do(func() { t.Logf("the first error: %s", body) })
			}
		},
	}
	postLoad := getLoad
	postLoad.Method = http.MethodPost
	postLoad.NewConnections = true

	var posts harness.Results
	gets := during(t, getLoad, func() {
		posts = during(t, postLoad, func() { s.upgradeAndScale(t) })
	})

	if len(gets) == 0 || len(posts) == 0 {
		t.Fatalf("%d GET and %d POST requests were sent, want some of each", len(gets), len(posts))
	}
	results := slices.Concat(gets, posts)
	t.Logf("%d requests in %s, the slowest took %s", len(results), gets.Duration(), results.Slowest().Took)
	for _, result := range results {
		if result.Status != http.StatusOK {
			t.Fatalf("%d of %d requests got status 200, want all; another one: %+v",
				results.Count(http.StatusOK), len(results), result)
		}
	}
}

// upgradeAndScale checks that `make rolling` replaces both gateways by the new version, and that scaling to three then
// keeps these two.
func (s *stack) upgradeAndScale(t *testing.T) {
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
}

// keepCallingGRPC calls the echo service in the background until stop is called. A call that fails fails the test.
func keepCallingGRPC(t *testing.T, url string) (stop func()) {
	client := newGRPCClient(t)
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

	return func() {
		ended.Store(true)
		calls.Wait()
	}
}

// containsAny reports whether list contains at least one of others.
func containsAny(list, others []string) bool {
	return slices.ContainsFunc(others, func(id string) bool { return slices.Contains(list, id) })
}

// containsAll reports whether list contains each of others.
func containsAll(list, others []string) bool {
	return !slices.ContainsFunc(others, func(id string) bool { return !slices.Contains(list, id) })
}

// testRepeatedUp repeats the command that has started the stack, after an edit of config.yaml. If the edit changed the
// image, Docker Compose would replace all gateways at once.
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
