package harness

import (
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { Main(m) }

// Nodes behave the same in the test process and in separate processes.
func TestClusterStartsInOneProcessOrInSeveral(t *testing.T) {
	for name, start := range map[string]func(testing.TB, int, Config) []*Node{
		"one process": StartCluster,
		"processes":   StartProcesses,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := StartRedis(t)
			upstream := StartUpstream(t)
			nodes := start(t, 2, Config{
				Redis:    redis.Addr,
				Token:    "an-admin-token-of-the-tests",
				Upstream: upstream.URL,
				Sections: `
routes:
  - path: /limited
    upstream: ${UPSTREAM}
    auth_required: true
    rate_limit: {rate: 1, per: hour, burst: 3, key_by: user}
`,
			})
			WaitForRedis(t, nodes...)

			// The nodes share the burst of 3. The scripts that Redis has run show that they share it there.
			statuses := map[int]int{}
			for i := range 6 {
				resp := nodes[i%2].Get("/limited", "Authorization", "Bearer "+Token(t, "ann"))
				statuses[resp.Status]++
			}
			if statuses[200] != 3 || statuses[429] != 3 || upstream.Count() != 3 || redis.Scripts() == 0 {
				t.Errorf("got statuses %v, %d requests at the upstream and %d scripts; "+
					"want 3 × 200, 3 × 429, 3 requests, some scripts",
					statuses, upstream.Count(), redis.Scripts())
			}

			// A node notices that Redis stops and returns, and that its peer leaves.
			redis.Stop()
			testutil.Eventually(t, "local limits", func() bool {
				nodes[0].Get("/limited", "Authorization", "Bearer "+Token(t, "bob"))
				return nodes[0].Ready().Limits == "local"
			})

			redis.Start()
			WaitForRedis(t, nodes[0])

			nodes[1].Stop()
			WaitForMembers(t, nodes[:1])
		})
	}
}

func TestProcessReportsItsExitCode(t *testing.T) {
	t.Parallel()

	node := StartProcess(t, Config{Sections: "routes: []"}.YAML())
	node.Signal(syscall.SIGTERM)
	if code := node.ExitCode(); code != 0 {
		t.Errorf("exit code %d after SIGTERM, want 0", code)
	}

	node = StartProcess(t, Config{Sections: "routes: []"}.YAML())
	node.Kill()
	if code := node.ExitCode(); code != -1 { // -1 means that a signal has ended it
		t.Errorf("exit code %d after SIGKILL, want -1", code)
	}

	// An unknown flag is a usage error, which has the exit code 2.
	if out := Run(t, nil, "-nope"); out.Code != 2 || out.Stderr == "" {
		t.Errorf("got %+v, want exit code 2 and a message", out)
	}
}

func TestUpstreamRestarts(t *testing.T) {
	t.Parallel()
	upstream := StartUpstream(t)

	upstream.Fail("status=503")
	if resp := Request(t, "GET", upstream.URL, ""); resp.Status != 503 {
		t.Errorf("got status %d, want 503", resp.Status)
	}

	upstream.Heal()
	upstream.Stop()
	upstream.Start()

	// The count includes the request before the restart.
	if resp := Request(t, "GET", upstream.URL, ""); resp.Status != 200 || upstream.Count() != 2 {
		t.Errorf("got status %d and %d requests, want 200 and 2", resp.Status, upstream.Count())
	}
}
