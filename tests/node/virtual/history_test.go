package virtual

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// streamsInKolkata sells the tokens of streams. Its days end at 18:30 UTC.
const streamsInKolkata = `
jwt: {secret: ` + harness.Secret + `}
defaults:
  upstream: "${UPSTREAM}"
  auth_required: true
  rate_limit: {name: calls, key_by: user, quota: unlimited, per: month, time_zone: Asia/Kolkata, cost: 10,
               cost_from: llm_tokens, history_days: 400, split_by: "query:model"}
routes:
  - path: /chat
  - path: /code
`

// kolkata does not come from the database of time zones, which the gateway uses.
func kolkata() *time.Location { return time.FixedZone("IST", (5*60+30)*60) }

// streamAsAsked sends an event every 10 seconds, for as long as ?lasts= says. The last event reports ?tokens=.
func streamAsAsked(w http.ResponseWriter, r *http.Request) {
	end := time.Now().Add(testutil.Must(time.ParseDuration(r.FormValue("lasts"))))
	for time.Now().Before(end) {
		nodetest.SendEvent(w, "data: {}\n\n")
		time.Sleep(min(10*time.Second, time.Until(end)))
	}
	nodetest.SendEvent(w, `data: {"usage": {"total_tokens": `+r.FormValue("tokens")+"}}\n\n")
}

// startSellerOfStreams starts a gateway with streamsInKolkata.
func (b *bubble) startSellerOfStreams() *gateway {
	node := b.start(streamsInKolkata)
	node.limits.Retain(node.pipeline.Snapshot().Limits) // as a real node does when it loads a quota
	return node
}

// stream sends a request for a user, and reads the whole response.
func (g *gateway) stream(user, path string) {
	if status := g.send(http.MethodPost, path, "", "Authorization", "Bearer "+harness.Token(g, user)); status != 200 {
		g.Errorf("%s: got status %d, want 200", path, status)
	}
}

// soldRow names a row of a history.
type soldRow struct{ user, day, route, model string }

// expectSold checks the history of January and February, and that each bill is the sum of that month's rows.
func (g *gateway) expectSold(want map[soldRow]int) {
	g.Helper()
	set := g.pipeline.Snapshot().Limits

	listing := limits.HistoryListing{Limit: "calls", From: "2027-01-01", MaxRows: 1000}
	got := map[soldRow]int{}
	_, listed, err := g.limits.ListHistory(g.Context(), set, listing)
	if err != nil {
		g.Fatal(err)
	}

	for row := range listed {
		got[soldRow{user: row.Key, day: row.Day, route: row.Route, model: row.Split}] += row.Used
	}
	if !maps.Equal(got, want) {
		g.Errorf("got the history\n%v\nwant\n%v", got, want)
	}

	wantBills := map[string]map[string]int{} // by month and user
	for row, used := range want {
		month := row.day[:len("2027-01")]
		if wantBills[month] == nil {
			wantBills[month] = map[string]int{}
		}
		wantBills[month][row.user] += used
	}
	for month, wantBill := range wantBills {
		query := limits.UsageQuery{Limit: "calls", Period: month, Top: 1000}
		bill := map[string]int{}
		for _, caller := range testutil.Must(g.limits.ListUsage(g.Context(), set, query)).Callers {
			bill[caller.Key] = caller.Used
		}
		if !maps.Equal(bill, wantBill) {
			g.Errorf("%s: got the bill %v, want %v", month, bill, wantBill)
		}
	}
}

// A stream belongs to the day on which it begins, unless that day's period is closed when it ends.
func TestDayOfAStreamOverMidnight(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		begins  string // in Kolkata
		lasts   string
		wantDay string
	}{
		{name: "within a month", begins: "2027-01-20 23:59:50", lasts: "20s", wantDay: "2027-01-20"},
		{name: "after midnight, but not in UTC", begins: "2027-01-21 00:00:10", lasts: "20s", wantDay: "2027-01-21"},
		{name: "into the next month", begins: "2027-01-31 23:59:50", lasts: "20s", wantDay: "2027-01-31"},
		{name: "beyond the closing of its month", begins: "2027-01-31 23:59:50", lasts: "31m", wantDay: "2027-02-01"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, streamAsAsked, func(b *bubble) {
				redis := b.startRedis()
				begins := testutil.Must(time.ParseInLocation(time.DateTime, test.begins, kolkata()))
				redis.StepClock(begins.Sub(redis.Now()))
				node := b.startSellerOfStreams()

				node.stream("ann", "/chat?model=large&tokens=700&lasts="+test.lasts)
				time.Sleep(2 * time.Second) // the node syncs with Redis once a second

				node.expectSold(map[soldRow]int{{user: "ann", day: test.wantDay, route: "/chat", model: "large"}: 700})
			})
		})
	}
}

// Streams begin in the two minutes around midnight, on two nodes, while Redis fails again and again.
func TestStreamsAroundMidnightMatchTheUpstreamsLedger(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Size[uint64](2, 20) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			// Every other midnight also ends the month.
			midnight := time.Date(2027, time.January, 31+int(seed%2), 0, 0, 0, 0, kolkata())
			sellAround(t, midnight, rand.New(rand.NewPCG(seed, 0)))
		})
	}
}

// sellAround is one run of [TestStreamsAroundMidnightMatchTheUpstreamsLedger].
func sellAround(t *testing.T, midnight time.Time, random *rand.Rand) {
	t.Helper()
	var redis *fakeredis.Server
	var mu sync.Mutex
	ledger := map[soldRow]int{}

	upstream := func(w http.ResponseWriter, r *http.Request) {
		day := redis.Now().In(kolkata()).Format(time.DateOnly)
		row := soldRow{user: r.FormValue("user"), day: day, route: r.URL.Path, model: r.FormValue("model")}
		mu.Lock()
		ledger[row] += testutil.Must(strconv.Atoi(r.FormValue("tokens")))
		mu.Unlock()

		streamAsAsked(w, r)
	}

	inBubble(t, upstream, func(b *bubble) {
		redis = b.startRedis()
		// Requests begin in the middle of a second, so none of them waits for Redis while the day ends.
		redis.StepClock(midnight.Add(-60500 * time.Millisecond).Sub(redis.Now()))
		nodes := []*gateway{b.startSellerOfStreams(), b.startSellerOfStreams()}
		pick := func(values ...string) string { return values[random.IntN(len(values))] }
		faults := []fakeredis.Fault{nil, fakeredis.Lose, fakeredis.FailScripts, fakeredis.Delay(80 * time.Millisecond)}

		var clients sync.WaitGroup
		for second := range 120 {
			if second%8 == 7 {
				redis.Replies(faults[random.IntN(len(faults))])
			}

			node := nodes[random.IntN(len(nodes))]
			user := pick("ann", "bob")
			path := fmt.Sprintf("%s?user=%s&model=%s&tokens=%d&lasts=%ds",
				pick("/chat", "/code"), user, pick("small", "large"), 1+random.IntN(900), random.IntN(60))
			clients.Go(func() { node.stream(user, path) })
			time.Sleep(time.Second)
		}
		clients.Wait()

		redis.Replies(nil)
		time.Sleep(time.Minute) // the nodes return to Redis, and report their usage

		mu.Lock()
		defer mu.Unlock()
		nodes[0].expectSold(ledger)
	})
}
