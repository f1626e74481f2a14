package integration

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var historySeed = flag.Uint64("history-seed", 1, "the first seed of TestHistoryBillAndLedgerAgreeUnderFaults")

// meteredRoutes has three quotas with a history: with write-behind, strict, and with a cost from the response. Requests
// are refunded if they ask for the region whose upstream is down, or if the caller has used up the trial.
const meteredRoutes = `
defaults: {auth_required: true}
routes:
  - path: /search
    upstreams: &upstreams
      - {url: "${UPSTREAM}"}
      - {url: "${DOWN}", if_json: {region: down}}
    rate_limit:
      - &calls {name: calls, key_by: user, quota: 1000000000, per: month, time_zone: Test, strict: false,
                history_days: 40, split_by: "json:model"}
  - path: /images
    upstreams: *upstreams
    rate_limit:
      - *calls
      - &trial {name: trial, key_by: user, quota: 20, per: month, time_zone: Test}
  - path: /chat
    upstreams: *upstreams
    rate_limit:
      - &answers {name: answers, key_by: user, quota: 1000000000, per: day, time_zone: Test, history_days: 40}
      - &tokens {name: tokens, key_by: user, quota: 1000000000, per: month, time_zone: Test, cost: 50,
                 cost_from: "header:X-Cost", history_days: 40, split_by: "json:model"}
  - path: /embed
    upstreams: *upstreams
    rate_limit: [*answers, *tokens, *trial]
`

// historyRow names a row of a history.
type historyRow struct{ Key, Day, Route, Split string }

// order is the body of a request.
type order struct {
	User   string `json:"user"`
	Day    string `json:"day"` // the date on the node that gets the request
	Model  string `json:"model,omitempty"`
	Region string `json:"region"`
	Tokens int    `json:"tokens"` // what the upstream will charge

	path string
	node int
}

// upstreamLedger is an upstream that writes down what it has sold. It knows nothing of the gateway's numbers.
type upstreamLedger struct {
	mu   sync.Mutex
	sold map[string]map[historyRow]int // by quota
}

func (l *upstreamLedger) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var o order
	if err := json.NewDecoder(r.Body).Decode(&o); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("X-Cost", strconv.Itoa(o.Tokens))

	l.mu.Lock()
	defer l.mu.Unlock()

	row := historyRow{Key: o.User, Day: o.Day, Route: r.URL.Path, Split: o.Model}
	if row.Route == "/search" || row.Route == "/images" {
		l.sold["calls"][row]++
		return
	}

	if o.Tokens > 0 {
		l.sold["tokens"][row] += o.Tokens
	}
	row.Split = ""
	l.sold["answers"][row]++
}

// differences compares a node's histories from a day on, and its bills, with the ledger. It returns a line for each
// difference.
func (l *upstreamLedger) differences(node *harness.Node, from string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	read := func(path string, into any) {
		resp := node.AdminRequest(http.MethodGet, path, "")
		if err := json.Unmarshal([]byte(resp.Body), into); err != nil || resp.Status != http.StatusOK {
			lines = append(lines, fmt.Sprintf("GET %s: got %d %.300s", path, resp.Status, resp.Body))
		}
	}

	for quota, wantRows := range l.sold {
		var history struct {
			Rows []struct {
				historyRow
				Used int
			}
		}
		read("/limits/"+quota+"/history?from="+from, &history)
		gotRows := map[historyRow]int{}
		for _, row := range history.Rows {
			gotRows[row.historyRow] += row.Used
		}
		lines = append(lines, compareCounts("the history of "+quota, gotRows, wantRows)...)

		for period, wantBill := range billsOf(quota, wantRows) {
			var bill usageList
			read("/limits/"+quota+"/usage?top=all&period="+period, &bill)
			lines = append(lines, compareCounts("the bill of "+quota+" in "+period, bill.counts(), wantBill)...)
		}
	}

	slices.Sort(lines)
	return lines
}

// billsOf sums the rows of a quota by period and caller.
func billsOf(quota string, rows map[historyRow]int) map[string]map[string]int {
	bills := map[string]map[string]int{}
	for row, used := range rows {
		period := row.Day[:len("2027-01")]
		if quota == "answers" {
			period = row.Day
		}

		if bills[period] == nil {
			bills[period] = map[string]int{}
		}
		bills[period][row.Key] += used
	}
	return bills
}

func compareCounts[K comparable](what string, got, want map[K]int) (lines []string) {
	all := maps.Clone(want)
	maps.Copy(all, got)
	for key := range all {
		if got[key] != want[key] {
			lines = append(lines, fmt.Sprintf("%s has %d for %+v, and the ledger %d", what, got[key], key, want[key]))
		}
	}
	return lines
}

// redisFault is something that happens to one server of Redis, or to the network in front of it.
type redisFault struct {
	name     string
	isOutage bool
	inject   func(server *harness.Redis, relay *harness.Relay) (heal func())
}

func redisFaults() []redisFault {
	onReplies := func(fault harness.Fault) func(*harness.Redis, *harness.Relay) func() {
		return func(_ *harness.Redis, relay *harness.Relay) func() {
			relay.SetFault(fault, 0.3)
			return func() { relay.SetFault(harness.NoFault, 0) }
		}
	}

	return []redisFault{
		{name: "some replies are lost", inject: onReplies(harness.MidReply)},
		{name: "some replies are late", inject: onReplies(harness.Slow)},
		{
			name: "Redis hangs, and runs the calls later",
			inject: func(server *harness.Redis, _ *harness.Relay) func() {
				server.Pause()
				return server.Resume
			},
		},
		{
			name:   "packets are dropped",
			inject: func(_ *harness.Redis, relay *harness.Relay) func() { return relay.Cut() },
		},
		{
			name:     "connections are refused",
			isOutage: true,
			inject: func(_ *harness.Redis, relay *harness.Relay) func() {
				relay.Close()
				return relay.Open
			},
		},
	}
}

// faultyShop is three nodes with [meteredRoutes], whose Redis can fail.
//
// Nobody can say on which side of a real midnight a request falls. So the day of a node ends when it first restarts,
// with a time zone that is a day ahead. Package virtual has the tests of real midnights.
type faultyShop struct {
	t      *testing.T
	random *rand.Rand

	servers []*harness.Redis
	relays  []*harness.Relay // one for each server
	nodes   []*harness.Node

	days      []shopDay // of each node
	secondDay shopDay
}

// shopDay is a date, and the variable for a process in whose time zone Test it is that date.
type shopDay struct{ date, zone string }

// twoDays returns two consecutive days that both last for at least another hour.
func twoDays(t *testing.T) (first, second shopDay) {
	t.Helper()
	now := time.Now().UTC()
	dayAt := func(offset time.Duration) shopDay {
		return shopDay{date: now.Add(offset).Format(time.DateOnly), zone: writeZoneAt(t, int64(offset.Seconds()))}
	}

	offset := -12 * time.Hour
	if now.Add(offset).Hour() == 23 {
		offset += time.Hour
	}
	return dayAt(offset), dayAt(offset + 24*time.Hour)
}

// restart stops a node cleanly, and starts it with the same state file on the second day.
func (s *faultyShop) restart(i int) {
	s.nodes[i].Stop()
	s.days[i] = s.secondDay
	s.nodes[i] = startWithSameDisk(s.t, s.nodes[i], s.secondDay.zone)
}

// randomOrder returns a request. Users and models have characters with a meaning in Redis, or in a receipt.
func (s *faultyShop) randomOrder() order {
	pick := func(values ...string) string { return values[s.random.IntN(len(values))] }
	node := s.random.IntN(len(s.nodes))

	return order{
		User:   pick("ann", "ann", "ann", "bob", "bob", "user:}*", "dora", "emil"),
		Day:    s.days[node].date,
		Model:  pick("small", "large", "large -7", "total", ""),
		Region: pick("up", "up", "up", "up", "down"),
		Tokens: 10 * s.random.IntN(12), // less than the reserved cost, more, or none
		path:   pick("/search", "/search", "/images", "/chat", "/chat", "/embed"),
		node:   node,
	}
}

// sendAround sends requests, several at a time, and calls event at a random moment among them.
func (s *faultyShop) sendAround(event func()) {
	const requests, senders = 120, 8

	orders := make(chan order)
	var all sync.WaitGroup
	defer all.Wait()
	defer close(orders)
	for range senders {
		all.Go(func() {
			for o := range orders {
				s.send(o)
			}
		})
	}

	eventAt := senders + s.random.IntN(requests/2)
	for i := range requests {
		if i == eventAt {
			event()
		}
		orders <- s.randomOrder()
	}
}

// send sends a request. Its status does not matter, because the ledger says whether it was served.
func (s *faultyShop) send(o order) {
	client := harness.Client{Timeout: testutil.Timeout}
	body := string(testutil.Must(json.Marshal(o)))

	_, err := client.Send(s.t.Context(), http.MethodPost, s.nodes[o.node].URL(o.path), body, "Connection", "close",
		"Authorization", "Bearer "+harness.Token(s.t, o.User), "Content-Type", "application/json")
	if err != nil {
		s.t.Errorf("%+v: %v", o, err)
	}
}

// suffer sends requests while a fault begins and while it ends. A node restarts during each outage, and during some
// other faults.
func (s *faultyShop) suffer(fault redisFault) {
	server := s.random.IntN(len(s.servers))
	restarts := s.random.IntN(4) == 0 || fault.isOutage
	node := s.random.IntN(len(s.nodes))
	s.t.Logf("server %d: %s; node %d restarts: %t", server, fault.name, node, restarts)

	harness.WaitForRedis(s.t, s.nodes...)
	var heal func()
	s.sendAround(func() { heal = sync.OnceFunc(fault.inject(s.servers[server], s.relays[server])) })
	defer heal()

	if restarts {
		s.restart(node)
	}
	s.sendAround(heal)
}

// run starts the nodes, lets each fault happen once, and compares the numbers.
func (s *faultyShop) run(redisSettings string) {
	t := s.t
	ledger := &upstreamLedger{sold: map[string]map[historyRow]int{"calls": {}, "answers": {}, "tokens": {}}}
	upstream := harness.StartUpstream(t)
	upstream.Handle(ledger.ServeHTTP)

	closedPort := "http://" + testutil.Loopback(testutil.Ports(t, 1)[0])
	config := nodeConfig(s.relays[0].Addr, strings.ReplaceAll(meteredRoutes, "${DOWN}", closedPort))
	config.Server = slowClients
	config.Upstream = upstream.URL
	config.RedisMore = redisSettings
	config.RedisTimeout = 150 // less than the delay of a late reply

	firstDay, secondDay := twoDays(t)
	s.secondDay = secondDay
	s.days = []shopDay{firstDay, firstDay, firstDay}
	s.nodes = harness.StartClusterWith(t, len(s.days), config, func(config harness.Config) *harness.Node {
		return harness.StartProcess(t, config.YAML(), firstDay.zone)
	})

	faults := redisFaults()
	for _, i := range s.random.Perm(len(faults)) {
		s.suffer(faults[i])
	}

	// Only a node that has restarted lists both days.
	lister := s.nodes[slices.Index(s.days, secondDay)]
	expectAgreement := func(when string) {
		var lines []string
		agrees := harness.Poll(2*testutil.Timeout, 200*time.Millisecond, func() bool {
			lines = ledger.differences(lister, firstDay.date)
			return len(lines) == 0
		})
		if !agrees {
			t.Fatalf("%s:\n%s", when, strings.Join(lines, "\n"))
		}
	}
	expectAgreement("after the faults")

	// A node reports all that it still has when it stops, which must be nothing.
	var stopping sync.WaitGroup
	for _, node := range s.nodes {
		if node != lister {
			stopping.Go(node.Stop)
		}
	}
	stopping.Wait()
	expectAgreement("after the other nodes have stopped")

	for quota, rows := range ledger.sold {
		if len(rows) == 0 {
			t.Errorf("the upstream has sold nothing of %s", quota)
		}
	}
}

// Whatever happens to Redis, each row of a history and each bill is what the upstream has sold. The seed decides the
// requests and the faults, but not their timing. To run another one, add -args -history-seed N.
func TestHistoryBillAndLedgerAgreeUnderFaults(t *testing.T) {
	t.Parallel()

	for i := range testutil.Size[uint64](1, 3) {
		seed := *historySeed + i

		t.Run(fmt.Sprint("one Redis, seed ", seed), func(t *testing.T) {
			t.Parallel()
			harness.RequireRealRedis(t, "histories under faults")
			server := harness.StartRedis(t)
			addRedisUser(t, server, documentedRights(t, rightsOfGateway))

			shop := &faultyShop{t: t, random: rand.New(rand.NewPCG(seed, 1))}
			shop.servers = []*harness.Redis{server}
			shop.relays = []*harness.Relay{harness.StartRelay(t, server.Addr)}
			shop.run("username: gateway, password: secret")
		})

		t.Run(fmt.Sprint("Redis Cluster, seed ", seed), func(t *testing.T) {
			t.Parallel()
			shop := &faultyShop{t: t, random: rand.New(rand.NewPCG(seed, 2))}
			shards := startRedisClusterBehind(t, func(addr string) string {
				relay := harness.StartRelay(t, addr)
				shop.relays = append(shop.relays, relay)
				return relay.Addr
			})

			shop.servers = shards.servers[:masters]
			shop.run(inRedisCluster)
		})
	}
}
