package integration

import (
	"encoding/binary"
	"encoding/csv"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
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

	// This is version 1 of the format in RFC 8536: a header, six counts, and one fixed offset with its name.
	zone := append([]byte("TZif"), make([]byte, 16)...)
	for _, number := range []int64{0, 0, 0, 0, 1, 4, secondsPerDay - midnight.Unix()%secondsPerDay} {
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

// The usage is exactly what the sender has counted, although nodes report it late, all of them are replaced, and the
// day ends. An operator keeps looking, which must change nothing.
func TestUsageIsExact(t *testing.T) {
	t.Parallel()

	// A few callers send thousands of requests, and most send one or two.
	random := rand.New(rand.NewPCG(1, 2))
	zipf := rand.NewZipf(random, 1.1, 1, 4999)
	users := make([]string, 10_000)
	if testing.Short() {
		users = users[:1000]
	}
	for i := range users {
		users[i] = fmt.Sprint("user:}*", zipf.Uint64())
	}

	f := func(t *testing.T, config harness.Config) {
		t.Helper()
		midnight := time.Now().Add(10 * time.Second).Truncate(time.Second)
		c := &billedCluster{
			t:      t,
			config: config,
			zone:   writeZone(t, midnight),
			sent:   map[string]map[string]int{"previous": {}, "current": {}},
		}
		c.config.Bind = "127.0.0.1:0"
		c.nodes = harness.StartClusterWith(t, 3, config, func(config harness.Config) *harness.Node {
			return harness.StartProcess(t, config.YAML(), c.zone)
		})
		harness.WaitForRedis(t, c.nodes...)

		third := len(users) / 3
		c.sendDuringRestart(users[:third])
		time.Sleep(time.Until(midnight) - 200*time.Millisecond)
		c.sendDuringRestart(users[third : 2*third])
		time.Sleep(time.Until(midnight))
		c.sendDuringRestart(users[2*third:])
		stopped := time.Now()

		for period, want := range c.sent {
			for {
				isDue := time.Since(stopped) > time.Minute
				for _, n := range c.nodes {
					expectAdmin(t, n, "GET /limits/calls?key=user:%7D*0", "", 200)
				}

				got := listUsage(t, c.nodes[0], "top=all&period="+period).counts()
				if maps.Equal(got, want) {
					break
				}
				if isDue {
					t.Fatalf("%s: a minute after the last request, the list has %d callers, and %d for the heaviest; want %d and %d",
						period, len(got), got["user:}*0"], len(want), want["user:}*0"])
				}
				time.Sleep(time.Second)
			}
		}
		if len(c.sent["previous"]) == 0 {
			t.Skip("the counts are exact, but the nodes took so long to start that no request was sent before midnight")
		}
		t.Logf("exact after %s, with %d callers yesterday and %d today",
			time.Since(stopped).Round(time.Second), len(c.sent["previous"]), len(c.sent["current"]))
	}

	const limit = "key_by: user, quota: 1000000, per: day, time_zone: Test"
	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		harness.RequireRealRedis(t, "exact usage of 10,000 requests")
		f(t, callsConfig(harness.StartRedis(t).Addr, limit))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := callsConfig(startRedisCluster(t).servers[0].Addr, limit)
		config.RedisMore = inRedisCluster
		f(t, config)
	})
}

func TestUnlimitedQuotaOnlyCounts(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	relay := harness.StartRelay(t, redis.Addr)
	n := startCalls(t, callsConfig(relay.Addr,
		"key_by: user, quota: 3, per: month, strict: true, on_redis_down: closed, by_plan: {pro: unlimited}"))

	callAs(t, n, "ann", "default", 5)
	if resp := callAs(t, n, "bob", "pro", 7); resp.Status != 200 || resp.Header.Get("RateLimit") != "" {
		t.Errorf("got %d with the headers %v, want 200 without a limit", resp.Status, resp.Header)
	}

	relay.Close()
	harness.WaitForLocalLimits(t, n)
	if got := callAs(t, n, "bob", "pro", 10).Status; got != 200 {
		t.Errorf("without Redis: got %d, want 200", got)
	}
	expectAdmin(t, n, "GET /limits/calls/usage", "", 503)

	relay.Open()
	harness.WaitForRedis(t, n)
	if got, want := listUsage(t, n, "").String(), "bob 17, ann 3"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	// After a downgrade, the usage so far counts.
	if got := callAs(t, n, "bob", "default", 1).Status; got != 429 {
		t.Errorf("after a downgrade: got %d, want 429", got)
	}
}

func TestShadowQuotaCountsTheOverage(t *testing.T) {
	t.Parallel()
	config := callsConfig(harness.StartRedis(t).Addr, "key_by: user, quota: 20, per: month, shadow: true, strict: false")
	nodes := harness.StartCluster(t, 2, config)
	harness.WaitForRedis(t, nodes...)

	callAs(t, nodes[0], "ann", "", 25)
	callAs(t, nodes[1], "ann", "", 25)
	callAs(t, nodes[1], "bob", "", 20)

	listUsage(t, nodes[1], "") // makes that node report its usage now
	if got, want := listUsage(t, nodes[0], "").String(), "ann 50, bob 20"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	env := []string{"GATEWAY_ADMIN=" + nodes[0].Admin, "ADMIN_TOKEN=" + config.Token}
	testutil.Eventually(t, "the result is the sum of both nodes", func() bool {
		return strings.Contains(harness.Run(t, env, "limits", "list").Stdout, "rejected 30 requests on the running nodes, lately of ann\n")
	})
}

func TestUsageQueries(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := callsConfig(redis.Addr, "key_by: user, quota: unlimited, per: month")
	config.RedisMore = `key_prefix: "g[a-z]*"`
	config.Routes = append(config.Routes,
		`path: /rate, respond: {}, rate_limit: {name: rate, rps: 1}`,
		`path: /other, respond: {}, rate_limit: {name: calls2, quota: 9, per: month}`)
	n := startCalls(t, config)

	callAs(t, n, "ann", "", 3)
	callAs(t, n, "203.0.113.1", "", 2)
	callAs(t, n, "refunded", "", 1)
	n.Get("/a", "X-Forwarded-For", "203.0.113.1")
	n.Get("/other")
	expectAdmin(t, n, "POST /limits/calls?key=refunded", `{"return": 1}`, 200)

	current := listUsage(t, n, "")
	if !current.Provisional || current.More || current.Callers[2].Limit != "ip:name:calls" {
		t.Errorf("got %+v, want a complete provisional list in which the address has its own limit", current)
	}
	if !listUsage(t, n, "top=2").More {
		t.Error("the top 2 of 3 callers do not say that there are more")
	}

	for query, want := range map[string]string{
		"top=all":                  "ann 3, 203.0.113.1 2, 203.0.113.1 1",
		"top=1":                    "ann 3",
		"anonymous=false":          "ann 3, 203.0.113.1 2",
		"period=previous":          "",
		"period=" + current.Period: "ann 3, 203.0.113.1 2, 203.0.113.1 1",
	} {
		if got := listUsage(t, n, query).String(); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}

	for target, want := range map[string]string{
		"calls/usage?period=2020-01": current.Period + " (current) or ",
		"calls/usage?period=*":       current.Period + " (current) or ",
		"calls/usage?top=0":          "or all",
		"calls/usage?format=xml":     "json, csv",
		"rate/usage":                 "quota: unlimited",
	} {
		if got := expectAdmin(t, n, "GET /limits/"+target, "", 400); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %q", target, got, want)
		}
	}

	// The previous month can be listed until this one ends, and this one until the next one ends.
	key := "g[a-z]*:{name%3Acalls:ann:" + current.Period + "}:count"
	if ttl := redis.Client.TTL(t.Context(), key).Val(); ttl < 31*24*time.Hour {
		t.Errorf("%s expires in %s, want more than 31 days", key, ttl)
	}
}

func TestUsageIncludesRemovedPlans(t *testing.T) {
	t.Parallel()
	const limit = "key_by: ip, quota: 10, per: month, strict: true"
	redis := harness.StartRedis(t)
	before := startCalls(t, callsConfig(redis.Addr, limit+", by_plan: {pro: 20}"))
	callAs(t, before, "ann", "pro", 2)
	callAs(t, before, "bob", "default", 1)

	after := startCalls(t, callsConfig(redis.Addr, limit))
	const want = "[{127.0.0.1 name:calls@pro 2} {127.0.0.1 calls 1}]"
	if got := fmt.Sprint(listUsage(t, after, "").Callers); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestUsageWarnsAtTheMaximum(t *testing.T) {
	t.Parallel()
	n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "quota: unlimited, per: month, cost: 60000000000"))

	for _, wantWarning := range []bool{false, true} {
		n.Get("/a")
		download := n.AdminRequest(http.MethodGet, "/limits/calls/usage?format=csv", "")
		warning := download.Header.Get("X-Usage-Warning")
		if (warning != "") != wantWarning || download.Header.Get("X-Usage-Provisional") != "true" {
			t.Errorf("got the headers %v for %s, want provisional and a warning: %t", download.Header, download.Body, wantWarning)
		}
	}
}

func TestUsageWithKeysThatClientsChoose(t *testing.T) {
	t.Parallel()
	config := callsConfig(harness.StartRedis(t).Addr, `key_by: "query:tenant", quota: unlimited, per: day`)
	n := startCalls(t, config)

	want := map[string]bool{"key": true}
	for sent, shown := range map[string]string{
		"acme":                    "acme",
		"a,b":                     "a,b",
		"%3D1%2B1":                "'=1+1",
		"%20@SUM(A1)":             "' @SUM(A1)",
		"a%3B-1":                  "a;'-1",
		"%1B[2J":                  `'"\x1b[2J"`,
		"a%C2%9Bb%E2%80%AE":       `'"a\u009bb\u202e"`,
		"%FF":                     `'"\xff"`,
		"sk_live_0123456789abcde": "hash:1dbb65c2a331045557126abd05e48359",
	} {
		n.Get("/a?tenant=" + sent)
		want[shown] = true
	}

	env := []string{"GATEWAY_ADMIN=" + n.Admin, "ADMIN_TOKEN=" + config.Token}
	file := harness.Run(t, env, "limits", "usage", "calls", "--csv")
	if download := expectAdmin(t, n, "GET /limits/calls/usage?format=csv", "", 200); download != file.Stdout {
		t.Errorf("the download is\n%s\nbut the command prints\n%s", download, file.Stdout)
	}
	if !strings.Contains(file.Stderr, "(provisional): 9 callers") {
		t.Errorf("got %q on standard error, want the period and the number of callers", file.Stderr)
	}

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

	for _, flag := range []string{"--all", "--json"} {
		output := harness.Run(t, env, "limits", "usage", "calls", flag).Stdout
		if strings.ContainsAny(output, "\x1b\u009b\u202e") || strings.Contains(output, "sk_live") || !strings.Contains(output, "acme") {
			t.Errorf("%s: got %q, want acme, and neither control characters nor the secret", flag, output)
		}
	}
}

func TestClientsCannotForgeOrHideTheirRow(t *testing.T) {
	t.Parallel()
	n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, `key_by: [user, "header:X-Tool"], quota: unlimited, per: day`))
	send := func(tool string) { n.Get("/a", "Authorization", "Bearer "+harness.Token(t, "ann"), "X-Tool", tool) }

	send("0b7e3c1a-5d2f-4e8b-9a6c-1f0e2d3c4b5a")
	_, masked, _ := strings.Cut(listUsage(t, n, "").Callers[0].Key, ",")
	send(masked)
	send(strings.Repeat("x", 200))
	send(strings.Repeat("%", 40) + "y")

	counts := listUsage(t, n, "").counts()
	for key, used := range counts {
		if !strings.HasPrefix(key, "ann,hash:") || used != 1 {
			t.Errorf("got %v, want four different rows of ann", counts)
		}
	}

	body := expectAdmin(t, n, "GET /limits/calls?key=ann,"+strings.Repeat("x", 200), "", 200)
	if !strings.Contains(body, `"used": 1`) {
		t.Errorf("got %s for the long value, want 1 used", body)
	}
}

// The nodes still believe in Redis, because their timeout is long. Only the listing notices the fault.
func TestUsageIsNeverAShorterList(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(c *redisCluster)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRedisCluster(t)
			config := callsConfig(c.servers[0].Addr, "key_by: user, quota: unlimited, per: month")
			config.RedisMore = inRedisCluster
			n := startCalls(t, config)

			for i := range 30 {
				callAs(t, n, fmt.Sprint("user", i), "", 1)
			}
			if got := len(listUsage(t, n, "top=all").Callers); got != 30 {
				t.Fatalf("got %d callers, want 30", got)
			}

			fault(c)
			expectAdmin(t, n, "GET /limits/calls/usage?top=all", "", 503)
		})
	}

	f("a shard has stopped", func(c *redisCluster) { c.servers[1].Stop() })
	f("a shard hangs", func(c *redisCluster) {
		c.servers[2].Pause()
		c.t.Cleanup(c.servers[2].Resume)
	})
	f("a slot is migrating", func(c *redisCluster) {
		target := c.servers[1].Client.Do(c.t.Context(), "cluster", "myid").Val()
		c.do(0, "cluster", "setslot", 0, "migrating", target)
	})
	f("the cluster has forgotten a shard", func(c *redisCluster) {
		id := c.servers[1].Client.Do(c.t.Context(), "cluster", "myid").Val()
		c.servers[1].Stop()
		for _, i := range []int{0, 2, 3} {
			c.do(i, "config", "set", "cluster-require-full-coverage", "no")
			c.do(i, "cluster", "forget", id)
		}
	})
}

func TestUsageWithSentinel(t *testing.T) {
	t.Parallel()
	harness.Require(t, "Sentinel", "redis-server")
	s := startSentinels(t)
	config := callsConfig(s.sentinels[0].Addr, "key_by: user, quota: unlimited, per: month")
	config.RedisMore = "mode: sentinel, master_name: main"
	n := startCalls(t, config)

	callAs(t, n, "ann", "", 2)
	if got := listUsage(t, n, "").String(); got != "ann 2" {
		t.Errorf("got %s, want ann 2", got)
	}
}

func TestUsageSaysWhatIsWrong(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	redis := harness.StartRedis(t)
	n := startCalls(t, callsConfig(redis.Addr, "key_by: user, quota: unlimited, per: month"))

	callAs(t, n, "ann", "", 2)
	testutil.Eventually(t, "the node has probed Redis", func() bool {
		return len(redis.Client.Keys(t.Context(), "*probes*").Val()) > 0
	})
	redis.Client.FlushAll(t.Context())
	testutil.Eventually(t, "the list warns of the data loss, and is restored", func() bool {
		list := listUsage(t, n, "")
		return strings.Contains(list.Warning, "lost data") && list.String() == "ann 2"
	})

	env := []string{"GATEWAY_ADMIN=" + n.Admin, "ADMIN_TOKEN=" + n.Token}
	if got := harness.Run(t, env, "limits", "usage", "calls", "--csv"); got.Code != 3 || !strings.Contains(got.Stdout, "ann,2") {
		t.Errorf("got %+v, want the list and the exit code 3", got)
	}

	redis.Client.Do(t.Context(), "acl", "setuser", "default", "-scan")
	if got := expectAdmin(t, n, "GET /limits/calls/usage", "", 503); !strings.Contains(got, "ACL permissions") {
		t.Errorf("got %s, want advice about the ACL", got)
	}

	config := callsConfig("", "key_by: user, quota: unlimited, per: month")
	if got := expectAdmin(t, startNode(t, config, config.YAML()), "GET /limits/calls/usage", "", 503); !strings.Contains(got, "redis.url") {
		t.Errorf("without Redis: got %s, want the setting", got)
	}
}
