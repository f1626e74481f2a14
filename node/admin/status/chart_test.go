package status

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
)

// chartNode is a member that serves 10 requests in each second, from the second "from" to just before "until".
type chartNode struct {
	from, until int
	clockOffset time.Duration
	isOld       bool // its status has no steps
}

// runChart simulates a cluster as its first node sees it. The statuses of the others arrive from the second openedAt.
func runChart(openedAt int, nodes ...chartNode) (*clusterTraffic, Chart) {
	traffic := &clusterTraffic{members: map[string]memberTraffic{}}
	steps := make([][]step, len(nodes))

	var now time.Time
	for second := range nodes[0].until {
		now = time.Unix(1_800_000_000+int64(second), 0)
		var members []cluster.Member
		statuses := map[string]Status{}

		for i, n := range nodes {
			if second < n.from || second >= n.until {
				continue
			}
			members = append(members, cluster.Member{Name: fmt.Sprint(i), Self: i == 0, ClockOffset: n.clockOffset})
			if !n.isOld {
				total := Responses{Requests: 16, ClientErrors: 5, Errors: 1}
				latest := &sample{total: total, limited: 3, p99: time.Duration(i+1) * time.Millisecond}
				steps[i] = addSample(steps[i], latest, now.Add(n.clockOffset))
			}
			if i == 0 || second >= openedAt {
				statuses[fmt.Sprint(i)] = Status{Steps: steps[i]}
			}
		}

		if second >= nodes[0].from {
			traffic.update(members, statuses, now)
		}
	}
	return traffic, traffic.chart(now)
}

func TestChartMarksWhatIsUnknown(t *testing.T) {
	t.Parallel()
	f := func(name, want string, openedAt int, nodes ...chartNode) {
		t.Helper()
		_, chart := runChart(openedAt, nodes...)

		var rates []string
		for _, point := range chart.Points {
			rate := fmt.Sprint(point.Served)
			if point.Incomplete {
				rate += "+"
			}
			rates = append(rates, rate)
		}
		if got := strings.Join(rates, " "); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}

	always := chartNode{until: 18}
	f("a page that was just opened", "20 20 20 20", 17, always, always)
	f("another clock", "20 20 20 20", 17, always, chartNode{until: 18, clockOffset: time.Hour})
	f("a member joins", "10 14 20 20", 17, always, chartNode{from: 8, until: 18})
	f("a member leaves", "20 20 10 10", 0, always, chartNode{until: 10})
	f("a member leaves while nobody looks", "10+ 10+ 10 10", 17, always, chartNode{until: 10})
	f("an older version", "10+ 10+ 10+ 10+", 0, always, chartNode{until: 18, isOld: true})
	f("this node starts late", "10+ 10+ 20 20", 17, chartNode{from: 10, until: 18}, always)
}

func TestChartAddsRatesButNotPercentiles(t *testing.T) {
	t.Parallel()
	_, chart := runChart(0, chartNode{until: 10}, chartNode{until: 10})

	got := chart.Points[0]
	if want := (ChartPoint{At: got.At, Served: 20, Limited: 6, ClientErrors: 4, Failed: 2, WorstP99MS: 2}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestChartIsBounded(t *testing.T) {
	t.Parallel()
	traffic, chart := runChart(0, chartNode{until: 1001}, chartNode{until: 10})

	steps := len(traffic.members["0"].steps)
	if len(traffic.members) != 1 || steps > chartPoints+1 || len(chart.Points) != chartPoints {
		t.Errorf("got %d members, %d steps and %d points", len(traffic.members), steps, len(chart.Points))
	}
}
