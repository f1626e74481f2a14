package integration

import (
	"encoding/binary"
	"encoding/csv"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// writeZone defines the time zone Test, in which it is midnight at the given time. It returns the variable with which a
// process finds that zone.
func writeZone(t *testing.T, midnight time.Time) string {
	t.Helper()
	const secondsPerDay = 24 * 60 * 60
	return writeZoneAt(t, secondsPerDay-midnight.Unix()%secondsPerDay)
}

// writeZoneAt is like [writeZone] for a zone that is this many seconds ahead of UTC.
func writeZoneAt(t *testing.T, offset int64) string {
	t.Helper()

	// This is version 1 of the format in RFC 8536: a header, six counts, and one fixed offset with its name.
	zone := append([]byte("TZif"), make([]byte, 16)...)
	for _, number := range []int64{0, 0, 0, 0, 1, 4, offset} {
		zone = binary.BigEndian.AppendUint32(zone, uint32(number))
	}
	zone = append(zone, "\x00\x00TST\x00"...)

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Test"), zone, 0o600); err != nil {
		t.Fatal(err)
	}
	return "ZONEINFO=" + dir
}

// billedCluster is three nodes, and a sender that keeps its own count of each caller's requests.
type billedCluster struct {
	t      *testing.T
	config harness.Config
	zone   string

	balancer sync.RWMutex // a request holds it for reading, so a node is taken out only between requests
	nodes    []*harness.Node

	mu   sync.Mutex                // guards sent
	sent map[string]map[string]int // by period and user
}

// send sends a request for each user, several at a time.
func (c *billedCluster) send(users []string) {
	const senders = 6

	var all sync.WaitGroup
	for first := range senders {
		all.Go(func() {
			for i := first; i < len(users); i += senders {
				c.sendOne(users[i], i/senders)
			}
		})
	}
	all.Wait()
}

// sendOne sends a request to the node whose turn it is, and counts it for the day that the node has charged.
func (c *billedCluster) sendOne(user string, turn int) {
	c.balancer.RLock()
	defer c.balancer.RUnlock()

	client := harness.Client{Timeout: testutil.Timeout, Transport: testutil.Client.Transport}
	resp, err := client.Send(c.t.Context(), http.MethodGet, c.nodes[turn%len(c.nodes)].URL("/a"), "",
		"Authorization", "Bearer "+harness.Token(c.t, user))
	if err != nil || resp.Status != http.StatusOK {
		c.t.Errorf("got %d and %v, want 200", resp.Status, err)
		return
	}

	// A request at midnight can belong to either day. Its response says how long that day still lasts.
	period := "previous"
	if secondsLeft, _ := strconv.Atoi(resp.Header.Get("X-RateLimit-Reset")); secondsLeft > 3600 {
		period = "current"
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[period][user]++
}

// replaceOldest starts a node, and stops the oldest one.
func (c *billedCluster) replaceOldest() {
	c.config.Join = c.nodes[1].Cluster().Own().Address
	fresh := harness.StartProcess(c.t, c.config.YAML(), c.zone)
	fresh.Token = c.config.Token
	harness.WaitForRedis(c.t, fresh)

	c.balancer.Lock()
	oldest := c.nodes[0]
	c.nodes = append(c.nodes[1:], fresh)
	c.balancer.Unlock()

	oldest.Stop()
}

// sendDuringRestart replaces a node while it sends requests.
func (c *billedCluster) sendDuringRestart(users []string) {
	var sending sync.WaitGroup
	defer sending.Wait()

	sending.Go(func() { c.send(users) })
	c.replaceOldest()
}

// waitForExactUsage waits until the list of a period is what the sender has counted. It fails a minute after the last
// request. Meanwhile, it keeps looking up the heaviest caller on each node, as an operator might.
func (c *billedCluster) waitForExactUsage(period string, lastRequest time.Time) {
	c.t.Helper()
	const heaviest = "user:}*0"
	want := c.sent[period]

	for {
		isDue := time.Since(lastRequest) > time.Minute
		for _, node := range c.nodes {
			expectAdmin(c.t, node, "GET /limits/calls?key="+url.QueryEscape(heaviest), "", 200)
		}

		got := listUsage(c.t, c.nodes[0], "top=all&period="+period).counts()
		if maps.Equal(got, want) {
			return
		}
		if isDue {
			c.t.Fatalf("%s: the list has %d callers, and %d requests for the heaviest; want %d and %d",
				period, len(got), got[heaviest], len(want), want[heaviest])
		}
		time.Sleep(time.Second)
	}
}

// The usage is exactly what the sender has counted, although nodes report it late, all of them are replaced, and the
// day ends. An operator keeps looking, which must change nothing.
func TestUsageIsExact(t *testing.T) {
	t.Parallel()

	// This is the user of each request, out of 5000. A few send thousands, and most send one or two; the seed and the
	// exponent are arbitrary. Their names have characters with a meaning in Redis.
	zipf := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 1, 4999)
	users := make([]string, 10_000)
	if testing.Short() {
		users = users[:1000]
	}
	for i := range users {
		users[i] = fmt.Sprint("user:}*", zipf.Uint64())
	}

	run := func(t *testing.T, config harness.Config) {
		// The nodes run in a time zone in which the day ends in ten seconds.
		midnight := time.Now().Add(10 * time.Second).Truncate(time.Second)
		billed := &billedCluster{
			t:      t,
			config: config,
			zone:   writeZone(t, midnight),
			sent:   map[string]map[string]int{"previous": {}, "current": {}},
		}
		billed.config.Bind = "127.0.0.1:0" // the gossip address of the nodes that join later
		billed.nodes = harness.StartClusterWith(t, 3, config, func(config harness.Config) *harness.Node {
			return harness.StartProcess(t, config.YAML(), billed.zone)
		})
		harness.WaitForRedis(t, billed.nodes...)

		// A third of the requests come before midnight, a third around it, and a third after it. One of the three nodes
		// is replaced during each.
		third := len(users) / 3
		billed.sendDuringRestart(users[:third])
		time.Sleep(time.Until(midnight) - 200*time.Millisecond) // so that this third begins just before it
		billed.sendDuringRestart(users[third : 2*third])
		time.Sleep(time.Until(midnight))
		billed.sendDuringRestart(users[2*third:])
		lastRequest := time.Now()

		billed.waitForExactUsage("previous", lastRequest)
		billed.waitForExactUsage("current", lastRequest)

		if len(billed.sent["previous"]) == 0 {
			t.Skip("the counts are exact, but the nodes took so long to start that no request was sent before midnight")
		}
		t.Logf("exact after %s, with %d callers yesterday and %d today",
			time.Since(lastRequest).Round(time.Second), len(billed.sent["previous"]), len(billed.sent["current"]))
	}

	// Write-behind is the harder case, because the nodes report late.
	const limit = "{name: calls, key_by: user, quota: 1000000, per: day, time_zone: Test, strict: false}"
	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		harness.RequireRealRedis(t, "exact usage of 10,000 requests")
		run(t, limitConfig(harness.StartRedis(t).Addr, limit))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := limitConfig(startRedisCluster(t).servers[0].Addr, limit)
		config.RedisMore = inRedisCluster
		run(t, config)
	})
}

// An unlimited plan is counted for the bill, but never refused: not even without Redis, by a limit that fails closed.
func TestUnlimitedQuotaOnlyCounts(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	relay := harness.StartRelay(t, redis.Addr)
	const limit = `
      {name: calls, key_by: user, quota: 3, per: month, strict: true, on_redis_down: closed, by_plan: {pro: unlimited}}`
	node := startNodeWithRedis(t, limitConfig(relay.Addr, limit))

	sendRequests(t, node, 5, "ann", "default") // only 3 are served
	resp := sendRequests(t, node, 7, "bob", "pro")
	if resp.Status != 200 || resp.Header.Get("RateLimit") != "" {
		t.Errorf("got %d with the headers %v, want 200 without a limit", resp.Status, resp.Header)
	}

	relay.Close()
	harness.WaitForLocalLimits(t, node)
	sendRequests(t, node, 10, "bob", "pro").CheckStatus(t, "the last of 10 requests without Redis", 200)
	expectAdmin(t, node, "GET /limits/calls/usage", "", 503) // the list needs Redis

	relay.Open()
	harness.WaitForRedis(t, node)
	expectUsage(t, node, "bob 17, ann 3") // 7 with Redis, and 10 without

	// After a downgrade, the usage so far counts.
	getAs(t, node, "bob", "default").CheckStatus(t, "after a downgrade", 429) // 17 used of 3
}

// A shadow quota serves and bills the requests above it, and reports how many it would have rejected. With strict:
// false, each node counts by itself and reports to Redis later.
func TestShadowQuotaCountsTheOverage(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: user, quota: 20, per: month, shadow: true, strict: false}"
	nodes := harness.StartCluster(t, 2, limitConfig(harness.StartRedis(t).Addr, limit))
	harness.WaitForRedis(t, nodes...)

	sendRequests(t, nodes[0], 25, "ann", noPlan)
	sendRequests(t, nodes[1], 25, "ann", noPlan)
	sendRequests(t, nodes[1], 20, "bob", noPlan) // exactly the quota, so none would be rejected

	listUsage(t, nodes[1], "") // makes that node report its usage now
	expectUsage(t, nodes[0], "ann 50, bob 20")

	const want = "rejected 30 requests on the running nodes, lately of ann\n" // her 50, less the quota of 20
	testutil.Eventually(t, "the result is the sum of both nodes", func() bool {
		return strings.Contains(harness.Run(t, adminEnv(nodes[0]), "limits", "list").Stdout, want)
	})
}

func TestUsageListFollowsItsQuery(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := proxiedConfig(redis.Addr, `
routes:
  - path: /a
    respond: {}
    auth_optional: true
    rate_limit: {name: calls, key_by: user, quota: unlimited, per: month}
  - {path: /rate, respond: {}, rate_limit: {name: rate, rps: 1}}
  - {path: /other, respond: {}, rate_limit: {name: calls2, quota: 9, per: month}}
`)
	config.RedisMore = `key_prefix: "g[a-z]*"` // the search for keys must not take it for a pattern
	node := startNodeWithRedis(t, config)

	// Three callers get a row: ann, a user whose name looks like an address, and an anonymous client at that address.
	sendRequests(t, node, 3, "ann", noPlan)
	sendRequests(t, node, 2, "203.0.113.1", noPlan)
	node.Get("/a", "X-Forwarded-For", "203.0.113.1")

	// A caller of another limit gets none, and neither does one whose request was refunded.
	node.Get("/other")
	getAs(t, node, "refunded", noPlan)
	expectAdmin(t, node, "POST /limits/calls?key=refunded", `{"return": 1}`, 200)

	// The list is provisional, because the month has not ended. Its third row is the anonymous client, who is counted
	// in a copy of the limit. The ID of that copy is "ip:" and that of the limit, "name:calls".
	current := listUsage(t, node, "")
	if !current.Provisional || current.More {
		t.Errorf("got provisional: %t and more: %t, want true and false", current.Provisional, current.More)
	}
	if got := current.Callers[2].Limit; got != "ip:name:calls" {
		t.Errorf("the anonymous client has the limit %s, want ip:name:calls", got)
	}
	if !listUsage(t, node, "top=2").More {
		t.Error("the top 2 of 3 callers do not say that there are more")
	}

	for query, want := range map[string]string{
		"top=all":                  "ann 3, 203.0.113.1 2, 203.0.113.1 1",
		"top=1":                    "ann 3",
		"anonymous=false":          "ann 3, 203.0.113.1 2",
		"period=previous":          "",
		"period=" + current.Period: "ann 3, 203.0.113.1 2, 203.0.113.1 1",
	} {
		if got := listUsage(t, node, query).String(); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}

	// An invalid query gets an error that says what is allowed.
	for request, want := range map[string]string{
		"GET /limits/calls/usage?period=2020-01": current.Period + " (current) or ",
		"GET /limits/calls/usage?period=*":       current.Period + " (current) or ",
		"GET /limits/calls/usage?top=0":          "or all",
		"GET /limits/calls/usage?format=xml":     "json, csv",
		"GET /limits/rate/usage":                 "quota: unlimited", // only a quota has a list
	} {
		expectContains(t, request, expectAdmin(t, node, request, "", 400), want)
	}

	// The previous month can be listed until this one ends, and this one until the next one ends.
	key := "g[a-z]*:{name%3Acalls:ann:" + current.Period + "}:count"
	if ttl := redis.Client.TTL(t.Context(), key).Val(); ttl < 31*24*time.Hour {
		t.Errorf("%s expires in %s, want more than 31 days", key, ttl)
	}
}

// In a quota by address, each plan has buckets of its own. They are still billed when the plan has left the limit.
func TestUsageIncludesRemovedPlans(t *testing.T) {
	t.Parallel()
	const (
		withPro    = "{name: calls, key_by: ip, quota: 10, per: month, strict: true, by_plan: {pro: 20}}"
		withoutPro = "{name: calls, key_by: ip, quota: 10, per: month, strict: true}"
	)
	redis := harness.StartRedis(t)
	before := startNodeWithRedis(t, limitConfig(redis.Addr, withPro))
	sendRequests(t, before, 2, "ann", "pro")
	getAs(t, before, "bob", "default")

	after := startNodeWithRedis(t, limitConfig(redis.Addr, withoutPro))

	// The file no longer knows the limit of pro, so its row has the ID from Redis: "name:calls", "@" and the plan.
	want := []usageRow{
		{Key: "127.0.0.1", Limit: "name:calls@pro", Used: 2},
		{Key: "127.0.0.1", Limit: "calls", Used: 1},
	}
	if got := listUsage(t, after, "").Callers; !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// A count stops at 100 billion tokens, so a bill that reaches it is too low. The second request of 60 billion does.
func TestUsageWarnsAtTheMaximum(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, quota: unlimited, per: month, cost: 60000000000}"
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, limit))

	requestAndDownload := func() (warning string) {
		t.Helper()
		node.Get("/a")
		download := node.AdminRequest(http.MethodGet, "/limits/calls/usage?format=csv", "")
		if got := download.Header.Get("X-Usage-Provisional"); got != "true" {
			t.Errorf("got X-Usage-Provisional: %q, want true, because the month has not ended", got)
		}
		return download.Header.Get("X-Usage-Warning")
	}

	if warning := requestAndDownload(); warning != "" {
		t.Errorf("below the maximum: got the warning %q, want none", warning)
	}
	if warning := requestAndDownload(); warning == "" {
		t.Error("at the maximum: got no warning")
	}
}

// Clients choose the values of a query parameter, and an operator opens the export in a spreadsheet or a terminal. So
// it must contain no formulas, no control characters and no secrets.
func TestUsageEscapesKeysThatClientsChoose(t *testing.T) {
	t.Parallel()
	const limit = `{name: calls, key_by: "query:tenant", quota: unlimited, per: day}`
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, limit))

	tenants := []struct{ sent, wantShown string }{
		{"acme", "acme"},
		{"a,b", "a,b"},

		// Formulas get an apostrophe, which makes them text.
		{"%3D1%2B1", "'=1+1"},
		{"%20@SUM(A1)", "' @SUM(A1)"},
		{"a%3B-1", "a;'-1"}, // some spreadsheets begin a cell at a semicolon

		// Control characters and invalid UTF-8 are quoted as in Go, after an apostrophe.
		{"%1B[2J", `'"\x1b[2J"`},
		{"a%C2%9Bb%E2%80%AE", `'"a\u009bb\u202e"`},
		{"%FF", `'"\xff"`},

		// What looks like a secret: at least 16 characters, with a digit or an upper-case letter. It is shown as the
		// first half of its SHA-256.
		{"sk_live_0123456789abcde", "hash:1dbb65c2a331045557126abd05e48359"},
	}
	want := map[string]bool{"key": true} // the heading of the column
	for _, tenant := range tenants {
		node.Get("/a?tenant=" + tenant.sent)
		want[tenant.wantShown] = true
	}

	file := harness.Run(t, adminEnv(node), "limits", "usage", "calls", "--csv")
	if download := expectAdmin(t, node, "GET /limits/calls/usage?format=csv", "", 200); download != file.Stdout {
		t.Errorf("the download is\n%s\nbut the command prints\n%s", download, file.Stdout)
	}
	expectContains(t, "standard error", file.Stderr, "(provisional): 9 callers") // the day has not ended

	records, err := csv.NewReader(strings.NewReader(file.Stdout)).ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]bool{}
	for _, record := range records {
		got[record[0]] = true
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the keys\n%v\nwant\n%v", got, want)
	}

	// The other formats of the command are safe too.
	for _, flag := range []string{"--all", "--json"} {
		output := harness.Run(t, adminEnv(node), "limits", "usage", "calls", flag).Stdout
		expectContains(t, flag, output, "acme")
		if strings.ContainsAny(output, "\x1b\u009b\u202e") {
			t.Errorf("%s prints control characters: %q", flag, output)
		}
		if strings.Contains(output, "sk_live") {
			t.Errorf("%s prints the secret: %q", flag, output)
		}
	}
}

// The list shows a header value as a hash if it has more than 40 bytes (maxPartBytes) or looks like a secret. Each
// value must still get its own row, which names the user.
func TestClientsCannotForgeOrHideTheirRow(t *testing.T) {
	t.Parallel()
	const limit = `{name: calls, key_by: [user, "header:X-Tool"], quota: unlimited, per: day}`
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, limit))
	token := "Bearer " + harness.Token(t, "annabelle")
	send := func(tool string) { node.Get("/a", "Authorization", token, "X-Tool", tool) }

	send("0b7e3c1a-5d2f-4e8b-9a6c-1f0e2d3c4b5a") // looks like a secret
	_, itsHash, _ := strings.Cut(listUsage(t, node, "").Callers[0].Key, ",")
	send(itsHash) // tries to share the first row, but is hashed again
	send(strings.Repeat("x", 200))

	// These 40 bytes take 120 once they are escaped. With "annabelle," that is above the 128 bytes (maxKeyLen) from
	// which the limiter hashes the whole key, and so hides the user.
	send(strings.Repeat("%", 40))

	counts := listUsage(t, node, "").counts()
	if len(counts) != 4 {
		t.Errorf("got the rows %v, want one for each of the four values", counts)
	}
	for key, used := range counts {
		if !strings.HasPrefix(key, "annabelle,hash:") || used != 1 {
			t.Errorf("got the row %s with %d requests, want annabelle and a hash with 1", key, used)
		}
	}

	// An operator can look a row up by the original value.
	body := expectAdmin(t, node, "GET /limits/calls?key=annabelle,"+strings.Repeat("x", 200), "", 200)
	expectContains(t, "the long value", body, `"used": 1`)
}

// If a part of a Redis Cluster cannot be read, the list fails, because a shorter one would look like a complete bill.
// The node still believes in Redis, because its timeout is long. Only the listing notices the fault.
func TestUsageIsNeverAShorterList(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(shards *redisCluster)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shards := startRedisCluster(t)
			config := limitConfig(shards.servers[0].Addr, countedCalls)
			config.RedisMore = inRedisCluster
			node := startNodeWithRedis(t, config)

			for i := range 30 { // enough to spread over the three shards
				getAs(t, node, fmt.Sprint("user", i), noPlan)
			}
			if got := len(listUsage(t, node, "top=all").Callers); got != 30 {
				t.Fatalf("got %d callers, want 30", got)
			}

			fault(shards)
			expectAdmin(t, node, "GET /limits/calls/usage?top=all", "", 503)
		})
	}

	f("a shard has stopped", func(shards *redisCluster) { shards.servers[1].Stop() })
	f("a shard hangs", func(shards *redisCluster) {
		shards.servers[2].Pause()
		shards.t.Cleanup(shards.servers[2].Resume)
	})
	f("a slot is migrating", func(shards *redisCluster) {
		const slot = 0 // of the first server
		shards.do(0, "cluster", "setslot", slot, "migrating", shards.id(1))
	})
	f("the cluster has forgotten a shard", func(shards *redisCluster) {
		id := shards.id(1)
		shards.servers[1].Stop()
		for _, i := range []int{0, 2, 3} { // all other servers: two masters and the replica
			shards.do(i, "config", "set", "cluster-require-full-coverage", "no")
			shards.do(i, "cluster", "forget", id)
		}
	})
}

func TestUsageCanBeListedThroughSentinel(t *testing.T) {
	t.Parallel()
	harness.Require(t, "Sentinel", "redis-server")
	setup := startSentinels(t)
	config := limitConfig(setup.sentinels[0].Addr, "{name: calls, key_by: user, quota: unlimited, per: month}")
	// The sentinels call their master "main".
	config.RedisMore = "mode: sentinel, master_name: main"
	node := startNodeWithRedis(t, config)

	sendRequests(t, node, 2, "ann", noPlan)

	expectUsage(t, node, "ann 2")
}

// The node restores the counts that it knows, but cannot know whether they are all.
func TestUsageWarnsAfterRedisWasFlushed(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "lost usage")
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(redis.Addr, countedCalls))
	sendRequests(t, node, 2, "ann", noPlan)
	testutil.Eventually(t, "the node has written the probe by which it notices a data loss", func() bool {
		return len(redis.Client.Keys(t.Context(), "*probes*").Val()) > 0
	})

	redis.Client.FlushAll(t.Context())

	testutil.Eventually(t, "the list warns of the data loss, and is restored", func() bool {
		list := listUsage(t, node, "")
		return strings.Contains(list.Warning, "lost data") && list.String() == "ann 2"
	})
	export := harness.Run(t, adminEnv(node), "limits", "usage", "calls", "--csv")
	if export.Code != 3 || !strings.Contains(export.Stdout, "ann,2") {
		t.Errorf("got %+v, want the list, and the exit code 3 for its warning", export)
	}
}

func TestUsageErrorNamesTheMissingRight(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(redis.Addr, countedCalls))
	setRedisUser(t, redis, "default -scan") // takes SCAN, which the list needs, away from the node's user

	response := expectAdmin(t, node, "GET /limits/calls/usage", "", 503)

	expectContains(t, "the error", response, "ACL permissions")
}
