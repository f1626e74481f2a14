package integration

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	redisserver "github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests edit a configuration that has a quota of 5 requests a month, and watch what a customer has left.

const (
	unnamedQuota = "rate_limit: {key_by: user, quota: 5, per: month}"
	unnamedRoute = "routes: [{path: /a, methods: [GET], " + unnamedQuota + "}]"
	editedRoute  = "routes: [{path: /a, methods: [GET, POST], " + unnamedQuota + "}]"

	storedQuotaIDs = "gateway:value:quota_ids"
)

// editedFile returns the file of a node whose routes respond themselves. It has no cluster.secret_key.
func editedFile(redisAddr, sections string) string {
	file := `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: "` + adminToken + `"}
jwt: {secret: "` + harness.Secret + `"}
`
	if redisAddr != noRedis {
		file += `redis: {addrs: ["` + redisAddr + `"], timeout_ms: 1000}` + "\n"
	}
	if !strings.Contains(sections, "defaults:") {
		file += "defaults: {auth_required: true}\n"
	}
	return harness.QuotasAtNoon(file + strings.ReplaceAll(sections, "{path:", "{respond: {}, path:"))
}

// expectLeft sends a request as ann, and checks how much of her quota is left afterwards.
func expectLeft(t *testing.T, n *harness.Node, path, want string) {
	t.Helper()
	resp := n.Get(path, "Authorization", nodetest.TokenWith(t, map[string]any{"sub": "ann"}), "X-Tool", "saw")
	if got := resp.Header.Get("X-RateLimit-Remaining"); resp.Status != http.StatusOK || got != want {
		t.Errorf("%s: got %d with %q left, want 200 with %s left", path, resp.Status, got, want)
	}
}

// startWithSections starts a node on a new machine, and waits until it uses Redis if it has one.
func startWithSections(t *testing.T, redisAddr, sections string) *harness.Node {
	t.Helper()
	n := startNodeFromYAML(t, editedFile(redisAddr, sections))
	if redisAddr != noRedis {
		harness.WaitForRedis(t, n)
	}
	return n
}

func reloadWithSections(t *testing.T, n *harness.Node, redisAddr, sections string) {
	t.Helper()
	n.Replace(editedFile(redisAddr, sections))
	if err := n.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
}

// quotaEdit is an edit, and what becomes of the one request that ann has sent to /a before it.
type quotaEdit struct {
	name, before, after string

	path        string // where the quota is afterwards; the default is /a
	isFresh     bool   // she starts at 0
	wantWarning string
}

func quotaEdits() []quotaEdit {
	const named = "routes: [{path: /a, rate_limit: {name: calls, key_by: user, quota: 5, per: month}}]"
	const inPlan = "plans: {default: {quota: 5, per: month}}\nroutes: [{path: /a}]"
	return []quotaEdit{
		{name: "a method is added", before: unnamedRoute, after: editedRoute},
		{
			name:   "a host and a path are added",
			before: unnamedRoute,
			after:  "routes: [{path: [/a, /b], hosts: [127.0.0.1], " + unnamedQuota + "}]",
		},
		{
			name:   "the path changes",
			before: unnamedRoute,
			after:  "routes: [{path: /v2/a, " + unnamedQuota + "}]",
			path:   "/v2/a",
		},
		{
			name:        "an unnamed quota with the same number replaces it on another route",
			before:      named,
			after:       "routes: [{path: /b, " + unnamedQuota + "}]",
			path:        "/b",
			isFresh:     true,
			wantWarning: "the count of the quota calls ends",
		},
		{
			name:   "two routes move and swap places",
			before: "routes: [{path: /a, " + unnamedQuota + "}, {path: /b, " + unnamedQuota + "}]",
			after:  "routes: [{path: /v1/b, " + unnamedQuota + "}, {path: /v1/a, " + unnamedQuota + "}]",
			path:   "/v1/a",
		},
		{
			name:   "the conditions of a variant change",
			before: "routes: [{path: /a}, {path: /a, headers: {X-Tool: saw}, " + unnamedQuota + "}]",
			after:  "routes: [{path: /a}, {path: /a, headers: {X-Tool: saw}, query: {v: new}, " + unnamedQuota + "}]",
			path:   "/a?v=new",
		},
		{
			name:   "the route gets a name",
			before: unnamedRoute,
			after:  "routes: [{path: /a, name: orders, " + unnamedQuota + "}]",
		},
		{name: "the quota gets a name", before: unnamedRoute, after: named, wantWarning: "overrides must be added"},
		{
			name:   "a rate takes the name that the quota had",
			before: named,
			after: "routes: [{path: /a, rate_limit: {name: bill, key_by: user, quota: 5, per: month}}, " +
				"{path: /b, rate_limit: {name: calls, rps: 9}}]",
			wantWarning: "overrides must be added",
		},
		{name: "it moves to a plan", before: unnamedRoute, after: inPlan, isFresh: true, wantWarning: "starts at 0"},
		{
			name:   "it moves to a plan with its name",
			before: named,
			after:  strings.Replace(inPlan, "{quota", "{name: calls, quota", 1),
		},
		{
			name:        "it moves to global_rate_limit",
			before:      inPlan,
			after:       "global_" + unnamedQuota + "\nplans: {default: []}\nroutes: [{path: /a}]",
			isFresh:     true,
			wantWarning: "starts at 0",
		},
		{
			name:   "it moves to defaults",
			before: unnamedRoute,
			after:  "defaults: {auth_required: true, " + unnamedQuota + "}\nroutes: [{path: /b}, {path: /a}]",
		},
		{
			name:   "key_by is reordered",
			before: `routes: [{path: /a, rate_limit: {key_by: [user, "header:X-Tool"], quota: 5, per: month}}]`,
			after:  `routes: [{path: /a, rate_limit: {key_by: ["header:x-tool", user], quota: 5, per: month}}]`,
		},
		{
			name:        "the period changes",
			before:      unnamedRoute,
			after:       strings.Replace(unnamedRoute, "month", "week", 1),
			isFresh:     true,
			wantWarning: "the count of the quota in the old routes[0].rate_limit ends",
		},
		{
			name:        "key_by changes",
			before:      named,
			after:       strings.Replace(named, "user", "ip", 1),
			isFresh:     true,
			wantWarning: "the quota calls gets another key_by",
		},
		{
			name:        "another quota on another route replaces it",
			before:      named,
			after:       "routes: [{path: /b, rate_limit: {name: other, key_by: user, quota: 5, per: month}}]",
			path:        "/b",
			isFresh:     true,
			wantWarning: "the count of the quota calls ends",
		},
	}
}

func TestNoEditRestartsABillInSilence(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"reload", "restart", "reload with Redis", "new machine with Redis"} {
		for _, edit := range quotaEdits() {
			t.Run(way+"/"+edit.name, func(t *testing.T) {
				t.Parallel()
				redisAddr := noRedis
				if strings.HasSuffix(way, "with Redis") {
					redisAddr = fakeredis.Listen(t).Addr()
				}
				n := startWithSections(t, redisAddr, edit.before)
				expectLeft(t, n, "/a", "4")

				switch way {
				case "restart":
					n.Stop()
					n.Replace(editedFile(noRedis, edit.after))
					n = harness.StartFile(t, n.File)
				case "new machine with Redis":
					n.Stop()
					n = startWithSections(t, redisAddr, edit.after)
				default:
					reloadWithSections(t, n, redisAddr, edit.after)
				}

				edit.expectResult(t, n)
			})
		}
	}
}

func (e quotaEdit) expectResult(t *testing.T, n *harness.Node) {
	t.Helper()
	want := "3"
	if e.isFresh {
		want = "4"
	}
	expectLeft(t, n, cmp.Or(e.path, "/a"), want)

	n.Stop() // flushes the log
	log := n.Log.String()
	if strings.Contains(log, "affects customers") != (e.wantWarning != "") || !strings.Contains(log, e.wantWarning) {
		got := regexp.MustCompile(`.*affects customers.*`).FindAllString(log, -1)
		t.Errorf("got the warnings %q, want %q", got, e.wantWarning)
	}
}

// While a file is rolled out or rolled back, nodes with the old file and the new one share one bill.
func TestNodesWithDifferentFilesCountTogether(t *testing.T) {
	t.Parallel()
	addr := fakeredis.Listen(t).Addr()
	first := startWithSections(t, addr, unnamedRoute)
	second := startWithSections(t, addr, unnamedRoute)
	expectLeft(t, first, "/a", "4")

	reloadWithSections(t, first, addr, editedRoute)
	expectLeft(t, first, "/a", "3")
	expectLeft(t, second, "/a", "2")
	expectLeft(t, startWithSections(t, addr, editedRoute), "/a", "1")

	// The export finds the quota by its ID, and by the ID that it would have had without the edit.
	for _, name := range []string{"GET /a|user/quota-month", "GET,POST /a|user/quota-month"} {
		expectExport(t, first, name, map[string]int{"ann": 4})
	}

	reloadWithSections(t, first, addr, unnamedRoute)
	expectLeft(t, first, "/a", "0")
}

func expectExport(t *testing.T, n *harness.Node, name string, want map[string]int) {
	t.Helper()
	var list usageList
	n.AdminRequest(http.MethodGet, "/limits/"+url.PathEscape(name)+"/usage", "").JSON(t, &list)
	if !maps.Equal(list.counts(), want) {
		t.Errorf("the usage of %s: got %v, want %v", name, list, want)
	}
}

func TestNewRouteDoesNotTakeTheCountOfOneThatHasMoved(t *testing.T) {
	t.Parallel()
	const moved = "{path: /v2/a, " + unnamedQuota + "}"
	const both = "routes: [{path: /a, methods: [GET], " + unnamedQuota + "}, " + moved + "]"
	addr := fakeredis.Listen(t).Addr()
	n := startWithSections(t, addr, unnamedRoute)
	expectLeft(t, n, "/a", "4")

	reloadWithSections(t, n, addr, "routes: ["+moved+"]")
	reloadWithSections(t, n, addr, both)

	other := startWithSections(t, addr, both)
	expectLeft(t, n, "/a", "4")
	expectLeft(t, other, "/a", "3")
	expectLeft(t, other, "/v2/a", "3")
}

func TestUnrelatedGatewaysOnOneRedisCountApart(t *testing.T) {
	t.Parallel()
	addr := fakeredis.Listen(t).Addr()
	reports := startWithSections(t, addr, "routes: [{path: /reports, "+unnamedQuota+"}]")
	expectLeft(t, reports, "/reports", "4")

	search := startWithSections(t, addr, "routes: [{path: /search, "+unnamedQuota+"}]")
	expectLeft(t, search, "/search", "4")
	expectLeft(t, reports, "/reports", "3")
}

const (
	jointRoute  = "routes: [{path: [/a, /b], " + unnamedQuota + "}]"
	splitRoutes = "routes: [{path: /a, " + unnamedQuota + "}, {path: /b, " + unnamedQuota + "}]"
)

func TestAmbiguousEditOfAQuotaIsRefusedInAReload(t *testing.T) {
	t.Parallel()
	n := startWithSections(t, noRedis, jointRoute)
	expectLeft(t, n, "/a", "4")

	n.Replace(editedFile(noRedis, splitRoutes))
	if err := n.Gateway.Reload(); err == nil || !strings.Contains(err.Error(), "give both the same name") {
		t.Errorf("got the error %v, want one that says how to keep the count", err)
	}

	reloadWithSections(t, n, noRedis, strings.ReplaceAll(splitRoutes, "{key_by", "{name: calls, key_by"))
	expectLeft(t, n, "/b", "3")
}

func TestAmbiguousEditOfAQuotaDoesNotStopAStart(t *testing.T) {
	t.Parallel()
	expectChoice := func(t *testing.T, n *harness.Node) {
		t.Helper()
		nodetest.WaitForLog(t, n, "could both continue the count")
		expectLeft(t, n, "/a", "3")
		expectLeft(t, n, "/b", "4")
		if err := n.Gateway.Reload(); err != nil {
			t.Errorf("the node refuses the file that it runs: %v", err)
		}
	}

	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		n := startWithSections(t, noRedis, jointRoute)
		expectLeft(t, n, "/a", "4")
		n.Stop()

		n.Replace(editedFile(noRedis, splitRoutes))
		expectChoice(t, harness.StartFile(t, n.File))
	})

	t.Run("the table arrives later", func(t *testing.T) {
		t.Parallel()
		server := fakeredis.Listen(t)
		addr := server.Addr()
		n := startWithSections(t, addr, jointRoute)
		expectLeft(t, n, "/a", "4")
		n.Stop()

		fakeredis.Stop(server)
		n = startNodeFromYAML(t, editedFile(addr, splitRoutes))
		if err := server.Restart(); err != nil {
			t.Fatal(err)
		}
		expectChoice(t, n)
	})
}

// After an upgrade, Redis has counts but no table.
func TestFailedScanForCountsIsRepeated(t *testing.T) {
	t.Parallel()
	for name, failures := range map[string]int32{"during the start": 1, "after the start": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := fakeredis.Listen(t)
			n := startWithSections(t, server.Addr(), unnamedRoute)
			expectLeft(t, n, "/a", "4")
			n.Stop()
			server.Del(storedQuotaIDs)

			var scans atomic.Int32
			server.Server().SetPreHook(func(peer *redisserver.Peer, command string, args ...string) bool {
				isScanForCounts := command == "SCAN" && strings.Contains(strings.Join(args, " "), ":count")
				fails := isScanForCounts && scans.Add(1) <= failures
				if fails {
					peer.WriteError("ERR the scan has failed")
				}
				return fails
			})

			n = startWithSections(t, server.Addr(), editedRoute)
			if failures > 1 {
				nodetest.WaitForLog(t, n, "edited quota keeps its counts")
			}
			expectLeft(t, n, "/a", "3")
			if got := scans.Load(); got <= failures {
				t.Errorf("got %d scans, want more than %d", got, failures)
			}
		})
	}
}

// A new node cannot know of an edit while Redis is down. It must not impose its ignorance on the others afterwards.
func TestNodeThatStartsWithoutRedisFindsTheCountLater(t *testing.T) {
	t.Parallel()
	server := fakeredis.Listen(t)
	addr := server.Addr()
	n := startWithSections(t, addr, unnamedRoute)
	expectLeft(t, n, "/a", "4")
	n.Stop()

	fakeredis.Stop(server)
	n = startNodeFromYAML(t, editedFile(addr, editedRoute))
	if err := server.Restart(); err != nil {
		t.Fatal(err)
	}

	testutil.Eventually(t, "the node has found the count", func() bool {
		return strings.Contains(n.Log.String(), "edited quota keeps its counts")
	})
	expectLeft(t, n, "/a", "3")
}

// While Redis is down, a new node learns from the others where to bill what it admits.
func TestNodeThatStartsWithoutRedisLearnsTheIDsFromPeers(t *testing.T) {
	t.Parallel()
	server := fakeredis.Listen(t)
	config := nodeConfig(server.Addr(), "routes: [{path: /a, respond: {}, "+unnamedQuota+"}]")
	config.Bind = testutil.Loopback(testutil.Ports(t, 1)[0])
	startNodeWithRedis(t, config)
	fakeredis.Stop(server)

	config.Join = config.Bind
	config.Bind = testutil.Loopback(testutil.Ports(t, 1)[0])
	config.Sections = strings.Replace(config.Sections, "/a", "/v2/a", 1)
	n := startNode(t, config)

	testutil.Eventually(t, "the node counts under the first ID", func() bool {
		return strings.Contains(n.Log.String(), "edited quota keeps its counts")
	})
}

func TestNodesRestoreTheIDsOfQuotasInRedis(t *testing.T) {
	t.Parallel()
	const moved = "routes: [{path: /v2/a, " + unnamedQuota + "}]"
	server := fakeredis.Listen(t)
	n := startWithSections(t, server.Addr(), unnamedRoute)
	expectLeft(t, n, "/a", "4")
	reloadWithSections(t, n, server.Addr(), moved)

	if err := server.Set(storedQuotaIDs, "garbage"); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the node has restored the table", func() bool {
		stored, _ := server.Get(storedQuotaIDs)
		return json.Valid([]byte(stored))
	})

	expectLeft(t, startWithSections(t, server.Addr(), moved), "/v2/a", "3")
}

// Earlier releases have stored counts, but no table of IDs.
func TestRecordedUsageSurvivesAnEdit(t *testing.T) {
	const named = "routes: [{path: /a, rate_limit: " + recordedQuota + "}]"

	forEachRecording(t, func(t *testing.T, recorded recording) {
		if recorded.Usage == nil {
			t.Skip("the recording has no usage")
		}

		// restore returns a Redis in which ann has used 3 requests, and bob 5. The recordings only have a quota with a
		// name, whose keys differ from those of other quotas in nothing but the ID.
		restore := func(escapedID string) string {
			server := fakeredis.Listen(t)
			server.SetTime(recorded.Usage.At)
			client := redis.NewClient(&redis.Options{Addr: server.Addr()})
			defer client.Close()

			data := recorded.Usage.Redis
			data.Strings = map[string]string{}
			for key, value := range recorded.Usage.Redis.Strings {
				data.Strings[strings.Replace(key, "name%3Acalls", escapedID, 1)] = value
			}
			if escapedID != "name%3Acalls" {
				delete(data.Strings, storedQuotaIDs) // from format 5 on, it has the ID of the recorded quota
			}
			data.restore(t, client)
			return server.Addr()
		}
		expectBill := func(n *harness.Node, name string) {
			t.Helper()
			n.AdminRequest(http.MethodGet, "/limits/"+url.PathEscape(name)+"/usage", "") // it reads the Redis clock
			expectLeft(t, n, "/a", "1")
			expectExport(t, n, name, map[string]int{"ann": 4, "bob": 5})
		}

		// The quota is renamed after the upgrade.
		addr := restore("name%3Acalls")
		startWithSections(t, addr, named).Stop()
		expectBill(startWithSections(t, addr, strings.Replace(named, "calls", "bill", 1)), "bill")

		// A method is added after the upgrade.
		const id = "GET /a|user/quota-month"
		addr = restore(id)
		n := startWithSections(t, addr, unnamedRoute)
		reloadWithSections(t, n, addr, editedRoute)
		expectBill(n, id)

		// A method is added together with the upgrade.
		expectBill(startWithSections(t, restore(id), editedRoute), id)
	})
}
