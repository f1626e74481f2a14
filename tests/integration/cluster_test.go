package integration

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestClusterShowsConfigOfEachNode(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 3, harness.Config{Sections: `
routes:
  - {path: "/*", upstream: "http://127.0.0.1:1"}
`})

	// waitForConfigs waits until each node shows this many different hashes, in /cluster and in its metric.
	waitForConfigs := func(count int) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("every node sees %d configurations", count), func() bool {
			return !slices.ContainsFunc(nodes, func(node *harness.Node) bool {
				hashes := map[string]bool{}
				for _, m := range node.Cluster().Members {
					hashes[m.Config.Hash] = true
				}
				return len(hashes) != count || node.Metrics().Sum("gateway_cluster_config_versions") != float64(count)
			})
		})
	}

	waitForConfigs(1)

	// One node gets another file, and then the first one again.
	editConfigFile(t, nodes[1], `path: "/*"`, `path: "/changed"`)
	waitForConfigs(2)
	nodetest.WaitForLog(t, nodes[0], "nodes run different configurations")

	editConfigFile(t, nodes[1], `path: "/changed"`, `path: "/*"`)
	waitForConfigs(1)
	nodetest.WaitForLog(t, nodes[0], "all nodes run the same configuration")

	// An invalid file does not count as a load.
	loads := nodes[1].Cluster().Own().Config.Loads
	editConfigFile(t, nodes[1], `path: "/*"`, `path: [broken`)
	testutil.Eventually(t, "another node sees that the file was rejected", func() bool {
		return slices.ContainsFunc(nodes[0].Cluster().Members, func(m harness.Member) bool {
			isEdited := m.Name == nodes[1].Cluster().Self
			return isEdited && m.Config.Result == "rejected" && m.Config.Loads == loads
		})
	})
}

// GET /cluster on one node shows the traffic, the version and the configuration of another.
func TestClusterShowsStatusOfEachNode(t *testing.T) {
	t.Parallel()
	start := time.Now()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 2, harness.Config{
		Redis:    redis.Addr,
		Upstream: upstream.URL,
		Sections: `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
`,
	})

	name := nodes[1].Cluster().Self
	var member map[string]any // the second node, as the first one shows it
	testutil.Eventually(t, "one node shows the requests and the mode of the other", func() bool {
		nodes[1].Get("/") // traffic, for rps and p99_ms

		var cluster struct{ Members []map[string]any }
		nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &cluster)
		i := slices.IndexFunc(cluster.Members, func(m map[string]any) bool { return m["name"] == name })
		if i < 0 {
			return false
		}

		member = cluster.Members[i]
		rps, _ := member["rps"].(float64) // null if the status has not arrived in time
		p99, _ := member["p99_ms"].(float64)
		return rps > 0 && p99 > 0 && member["mode"] == "redis" && member["redis_ms"] != nil
	})

	delete(member, "cpu_lag_ms") // it is there only on a busy machine
	wantFields := []string{
		"address", "config", "draining", "drifted", "errors_5xx", "health_score", "history", "mode", "name", "p99_ms",
		"redis_ms", "responses_4xx", "rps", "uptime_s", "version",
	}
	if got := slices.Sorted(maps.Keys(member)); !slices.Equal(got, wantFields) {
		t.Errorf("got the fields %q, want %q", got, wantFields)
	}
	if member["version"] != "test" { // the version of all nodes of package harness
		t.Errorf("got the version %v, want test", member["version"])
	}

	config, _ := member["config"].(map[string]any)
	if config["loads"] != 1.0 || config["hash"] == "" || config["result"] != "ok" { // the start is the first load
		t.Errorf("got the config %v, want 1 load, a hash and the result ok", config)
	}
	loadedAt, err := time.Parse(time.RFC3339Nano, fmt.Sprint(config["loaded_at"]))
	if err != nil || loadedAt.Before(start) || loadedAt.After(time.Now()) {
		t.Errorf("got loaded_at %v, want a time between %s and now", config["loaded_at"], start)
	}

	// The second node's own metric has the same hash.
	info := nodes[1].Metrics().Sum("gateway_config_info", fmt.Sprintf("hash=%q", config["hash"]), `loads="1"`)
	if info != 1 {
		t.Errorf("gateway_config_info of hash %s is %v, want 1", config["hash"], info)
	}
}

// The gossip key is replaced in three steps, each on one node after the other. A node encrypts with its first key, and
// decrypts with all of them, so it never has to reject a message. Neither key may appear in the log.
func TestGossipKeyIsReplacedByReload(t *testing.T) {
	t.Parallel()
	const next = "the-second-key-for-all-nodes"
	nodes := harness.StartCluster(t, 3, harness.Config{})

	secretKeys := []string{
		`"one-key-for-all-nodes"`, // at the start, from harness.Config
		`["one-key-for-all-nodes", "` + next + `"]`,
		`["` + next + `", "one-key-for-all-nodes"]`,
		`["` + next + `"]`,
	}
	for step := 1; step < len(secretKeys); step++ {
		for _, node := range nodes {
			editConfigFile(t, node, secretKeys[step-1], secretKeys[step])
			testutil.Eventually(t, node.Addr+" uses the keys", func() bool {
				return node.Log.Count("gossip keys replaced") == step
			})
		}

		// Once the new versions have arrived, so have all messages that were encrypted with the previous key.
		wantLoads := 1 + step // the start was a load too
		isBehind := func(m harness.Member) bool { return m.Config.Loads != wantLoads }
		testutil.Eventually(t, "all nodes know that all use the keys", func() bool {
			return !slices.ContainsFunc(nodes, func(node *harness.Node) bool {
				return slices.ContainsFunc(node.Cluster().Members, isBehind)
			})
		})
	}

	// Gossip works with the new key alone: the others notice that a node leaves.
	nodes[2].Stop()
	nodes = nodes[:2]
	harness.WaitForMembers(t, nodes)

	for _, node := range nodes {
		testutil.Eventually(t, "the metric counts two members", func() bool {
			return node.Metrics().Sum("gateway_cluster_nodes") == 2
		})
		if rejected := node.Metrics().Sum("gateway_cluster_rejected_total", `reason="key"`); rejected != 0 {
			t.Errorf("%s rejected %v messages because of their key", node.Addr, rejected)
		}
		if node.Log.Line(next) != "" || node.Log.Line("one-key-for-all-nodes") != "" {
			t.Error("a key is in the log")
		}
	}
}

// A node whose gossip port is closed is dropped by the others, and then rejoins by itself, again and again. The status
// must show a problem in every phase, or an operator who looks at the wrong moment sees a healthy cluster.
func TestClosedGossipPortDegradesTheStatusThroughout(t *testing.T) {
	t.Parallel()
	ports := testutil.Ports(t, 4)
	addrs := testutil.Addresses(ports)
	closedPort := addrs[3]

	var nodes []*harness.Node
	// The third node advertises a port on which nobody listens. It can send gossip, but receives none.
	for i, advertised := range []string{addrs[0], addrs[1], closedPort} {
		config := harness.Config{
			Bind:      addrs[i],
			Advertise: advertised,
			Join:      addrs[0],
			Sections: `
routes:
  - {path: /, respond: {body: ok}}
`,
		}
		nodes = append(nodes, harness.Start(t, config.YAML()))
	}

	// problemsOf returns what a node's status says about the closed port.
	problemsOf := func(node *harness.Node) (texts string) {
		var view struct {
			Problems []struct{ Text, Cause string }
		}
		node.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		for _, p := range view.Problems {
			if strings.Contains(p.Cause, closedPort) {
				texts += p.Text
			}
		}
		return texts
	}

	testutil.Eventually(t, "the node reports its own port", func() bool {
		return strings.HasSuffix(problemsOf(nodes[2]), "receives no gossip")
	})
	testutil.Eventually(t, "the first node reports the port", func() bool { return problemsOf(nodes[0]) != "" })

	// waitWhileDegraded waits for a phase, and fails as soon as the first node's status has no problem. The logs show
	// each phase, however short it is.
	waitWhileDegraded := func(phase string, isLogged func() bool) {
		t.Helper()
		testutil.Eventually(t, phase, func() bool {
			hasHappened := isLogged()

			var view struct{ Problems []any }
			nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &view)
			if len(view.Problems) == 0 {
				t.Fatal("the status of the first node is ok")
			}
			return hasHappened
		})
	}
	waitWhileDegraded("the first node drops the third", func() bool { return nodes[0].Log.Line("node lost") != "" })

	// The third node hears of that in a push/pull, of which the first can take 30 s. If one of its own probes is late
	// before then, it drops the others instead, and needs up to 15 s more to join them.
	waitWhileDegraded("the third node notices", func() bool {
		return nodes[2].Log.Line("Refuting") != "" || nodes[2].Log.Line("node lost") != ""
	})
	waitWhileDegraded("the third node rejoins", func() bool {
		const joins = 3 // the second node, the third one, and the third one again
		return strings.Count(nodes[0].Log.String(), `"message":"node joined"`) >= joins
	})
}
