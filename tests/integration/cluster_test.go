package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestClusterShowsConfigOfEachNode(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 3, harness.Config{Routes: []string{`path: "/*", upstream: "http://127.0.0.1:1"`}})

	waitForConfigs := func(count int) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("every node sees %d configurations", count), func() bool {
			return !slices.ContainsFunc(nodes, func(n *harness.Node) bool {
				hashes := map[string]bool{}
				for _, m := range n.Cluster().Members {
					hashes[m.Config.Hash] = true
				}
				return len(hashes) != count || n.Metrics().Sum("gateway_cluster_config_versions") != float64(count)
			})
		})
	}

	waitForLog := func(message string) {
		t.Helper()
		testutil.Eventually(t, "the log says: "+message, func() bool { return nodes[0].Log.Line(message) != "" })
	}
	waitForConfigs(1)

	edit(t, nodes[1], `path: "/*"`, `path: "/changed"`)
	waitForConfigs(2)
	waitForLog("nodes run different configurations")

	edit(t, nodes[1], `path: "/changed"`, `path: "/*"`)
	waitForConfigs(1)
	waitForLog("all nodes run the same configuration")

	loads := nodes[1].Cluster().Own().Config.Loads
	edit(t, nodes[1], `path: "/*"`, `path: [broken`)
	testutil.Eventually(t, "another node sees that the file was rejected", func() bool {
		return slices.ContainsFunc(nodes[0].Cluster().Members, func(m harness.Member) bool {
			return m.Name == nodes[1].Cluster().Self && m.Config.Result == "rejected" && m.Config.Loads == loads
		})
	})
}

// Each node shows the status of all others.
func TestClusterShowsStatusOfEachNode(t *testing.T) {
	t.Parallel()
	start := time.Now()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 2, harness.Config{
		Redis:  redis.Addr,
		Routes: []string{fmt.Sprintf(`path: "/*", upstream: %q`, upstream.URL)},
	})

	name := nodes[1].Cluster().Self
	var got map[string]any
	testutil.Eventually(t, "one node shows the requests and the mode of the other", func() bool {
		nodes[1].Get("/")

		var cluster struct{ Members []map[string]any }
		nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &cluster)
		i := slices.IndexFunc(cluster.Members, func(m map[string]any) bool { return m["name"] == name })
		if i < 0 {
			return false
		}

		got = cluster.Members[i]
		rps, _ := got["rps"].(float64) // null if the status has not arrived in time
		p99, _ := got["p99_ms"].(float64)
		return rps > 0 && p99 > 0 && got["mode"] == "redis" && got["redis_ms"] != nil
	})

	want := []string{
		"address", "responses_4xx", "config", "draining", "drifted", "errors_5xx", "health_score", "history", "mode",
		"name", "p99_ms", "redis_ms", "rps", "uptime_s", "version",
	}
	for _, key := range want {
		if _, found := got[key]; !found {
			t.Errorf("no %s in %v", key, got)
		}
	}
	if len(got) != len(want) || got["version"] != "test" {
		t.Errorf("got %v, want the keys %v and version test", got, want)
	}

	config, _ := got["config"].(map[string]any)
	loaded, err := time.Parse(time.RFC3339Nano, fmt.Sprint(config["loaded_at"]))
	loadedAtStart := err == nil && !loaded.Before(start) && !loaded.After(time.Now())
	if config["loads"] != 1.0 || config["hash"] == "" || config["result"] != "ok" || !loadedAtStart {
		t.Errorf("got config %v, want 1 load, a hash, result ok, and the time of the start", config)
	}

	info := nodes[1].Metrics().Sum("gateway_config_info", fmt.Sprintf("hash=%q", config["hash"]), `loads="1"`)
	if info != 1 {
		t.Errorf("gateway_config_info of hash %s is %v, want 1", config["hash"], info)
	}
}

// The gossip key is replaced in three steps, each on one node after the other. No message is lost,
// and the nodes still notice when one of them leaves.
func TestGossipKeyIsReplacedByReload(t *testing.T) {
	t.Parallel()
	const next = "the-second-key-for-all-nodes"
	nodes := harness.StartCluster(t, 3, harness.Config{})

	steps := []string{
		`"one-key-for-all-nodes"`,
		`["one-key-for-all-nodes", "` + next + `"]`,
		`["` + next + `", "one-key-for-all-nodes"]`,
		`["` + next + `"]`,
	}
	for i := range steps[1:] {
		for _, n := range nodes {
			edit(t, n, steps[i], steps[i+1])
			testutil.Eventually(t, n.Addr+" uses the keys", func() bool {
				return n.Log.Count("gossip keys replaced") == i+1
			})
		}

		// Once the new versions have arrived, so have all messages that were encrypted with the previous key.
		isBehind := func(m harness.Member) bool { return m.Config.Loads != i+2 }
		testutil.Eventually(t, "all nodes know that all use the keys", func() bool {
			return !slices.ContainsFunc(nodes, func(n *harness.Node) bool {
				return slices.ContainsFunc(n.Cluster().Members, isBehind)
			})
		})
	}

	nodes[2].Stop()
	nodes = nodes[:2]
	harness.WaitForMembers(t, nodes)

	for _, n := range nodes {
		testutil.Eventually(t, "the metric counts two members", func() bool {
			return n.Metrics().Sum("gateway_cluster_nodes") == 2
		})
		if rejected := n.Metrics().Sum("gateway_cluster_rejected_total", `reason="key"`); rejected != 0 {
			t.Errorf("%s rejected %v messages because of their key", n.Addr, rejected)
		}
		if n.Log.Line(next) != "" || n.Log.Line("one-key-for-all-nodes") != "" {
			t.Error("a key is in the log")
		}
	}
}

// A node whose gossip port is closed is dropped by the others, and then rejoins by itself, again and again.
func TestClosedGossipPortDegradesTheStatusThroughout(t *testing.T) {
	t.Parallel()
	ports := testutil.Ports(t, 4)
	addrs := testutil.Addresses(ports)
	closedPort := addrs[3]

	var nodes []*harness.Node
	for i, advertised := range []string{addrs[0], addrs[1], closedPort} {
		config := harness.Config{
			Bind:      addrs[i],
			Advertise: advertised,
			Join:      addrs[0],
			Routes:    []string{`path: "/", respond: {body: ok}`},
		}
		nodes = append(nodes, harness.Start(t, config.YAML()))
	}

	// problemsOf returns what a node's status says about the closed port.
	problemsOf := func(n *harness.Node) (texts string) {
		var view struct {
			Problems []struct{ Text, Cause string }
		}
		n.AdminRequest("GET", "/cluster", "").JSON(t, &view)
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

	// The log shows each phase, however short it is.
	isDegradedAnd := func(event string, times int) func() bool {
		return func() bool {
			hasHappened := strings.Count(nodes[0].Log.String(), `"message":"`+event+`"`) >= times

			var view struct{ Problems []any }
			nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &view)
			if len(view.Problems) == 0 {
				t.Fatal("the status of the first node is ok")
			}
			return hasHappened
		}
	}
	testutil.Eventually(t, "the first node drops the third", isDegradedAnd("node lost", 1))
	testutil.Eventually(t, "the third node rejoins", isDegradedAnd("node joined", 3))
}
