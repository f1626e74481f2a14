package resilience

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// The table has what random scenarios cannot judge: relief in an outage, overload, and attackers. The breaker must
// relieve a backend that fails its users, and must not let strangers cut off one that works. Either is easy to get at
// the cost of the other, so they share one table.
//
// Each row is simulated with three nodes. Unless it says otherwise, 5,000 users send 30 requests a second to one
// backend that responds in 40 ms. After 10 s, the faults begin, and the users' requests are counted for a minute.
//
// The rows are chosen around these rules of the gateway:
//
//   - Five failures open a breaker for 5 s, but only if its backend has served nobody else for 5 s, or is unreachable.
//   - A request with nowhere else to go can pass an open breaker as a trial. Once 8 clients have failed, a node allows
//     one trial a second.
//   - A node's retry budget holds 10 retries. It gains one a second, and one for every five requests.
//   - A backend is slow once it has taken at least 50 ms, and four times as long as most others, for 30 s. Each node
//     then sends it one probe every 10 s.
//
// The numbers in the checks are percentages of those requests. Unless a comment derives them, they are limits for
// simulated results, which go test -v prints. A "price" is a known weakness, whose row keeps it from growing.
func TestBreakerWithACrowd(t *testing.T) {
	t.Parallel()
	groups := map[string]func(table){
		"relief":    reliefRows,
		"failover":  failoverRows,
		"restart":   restartRows,
		"overload":  overloadRows,
		"partial":   partialFaultRows,
		"strangers": strangerRows,
		"p2c":       p2cRows,
		"slow":      slowBackendRows,
		"not slow":  falseAlarmRows,
	}

	for group, addRows := range groups {
		addRows(func(name string, given row, checks ...check) {
			t.Run(group+"/"+name, func(t *testing.T) {
				t.Parallel()

				got := given.measure(t)

				t.Log(got)
				for _, check := range checks {
					check(t, given, got)
				}
			})
		})
	}
}

// table adds a row with its requirements.
type table func(name string, r row, checks ...check)

// Backends that fail for everybody get few requests, and few users wait for them.
func reliefRows(add table) {
	add("503", row{faults: onAll(responds(503))}, loadAtMost(20))
	add("500", row{faults: onAll(responds(500))}, loadAtMost(20))
	add("503, only one node has traffic", row{faults: onAll(responds(503)), idleNodes: 2}, loadAtMost(30))
	add("503, retries", row{faults: onAll(responds(503)), route: retries()}, loadAtMost(25))
	add("503, retries, the first 5 s",
		row{faults: onAll(responds(503)), route: retries(), length: 5 * second}, loadAtMost(154))
	add("blackhole, retries", row{faults: onAll(blackhole), route: retries()}, waitedAtMost(20))
	add("six blackholes, retries", row{faults: onAll(blackhole), primaries: 6, route: retries()}, waitedAtMost(43))

	add("hangs", row{faults: onAll(hangs)}, waitedAtMost(20))
	add("hangs, users at 10 rps",
		row{faults: onAll(hangs), users: traffic{rate: 10}, warmUp: 30 * second}, waitedAtMost(37))
	add("three hang", row{faults: onAll(hangs), primaries: 3}, waitedAtMost(26))
	add("six hang", row{faults: onAll(hangs), primaries: 6}, waitedAtMost(43))
	add("hangs 20 s after a restart", row{
		faults:    []fault{{effect: refuses, to: 3 * second}, {effect: hangs, from: 23 * second}},
		countFrom: 23 * second,
		length:    83 * second,
	}, waitedAtMost(34))

	add("three hang, 20 s after a long outage", row{
		primaries: 3,
		faults: []fault{
			{effect: responds(503), last: 2, to: 60 * second},
			{effect: hangs, last: 2, from: 80 * second},
		},
		countFrom: 80 * second,
		length:    140 * second,
	}, waitedAtMost(26))
	add("hangs twice, 5 clients", row{
		users:     traffic{addresses: 5},
		faults:    []fault{{effect: hangs, to: 60 * second}, {effect: hangs, from: 120 * second}},
		countFrom: 120 * second,
		length:    180 * second,
	}, waitedAtMost(40))

	add("recovers from 500s", row{
		faults:    []fault{{effect: responds(500), to: 60 * second}},
		countFrom: 62 * second,
		length:    70 * second,
	}, servedAtLeast(100))

	// Without relief, the backend would be busy with abandoned requests for minutes.
	add("recovers from a backlog", row{
		capacity:  capacity{workers: 1},
		users:     traffic{reply: reply{status: 200, takes: 30 * time.Millisecond}},
		faults:    []fault{{effect: stalls, to: 15 * second}},
		countFrom: 25 * second,
	}, servedAtLeast(100))

	// These faults need one of the remedies on the concepts page. In the first row, the surge stands for the users once
	// their requests hang, while one monitor still gets its responses.
	add("hangs except for a monitor, failure_ratio", row{
		route:  []setting{failureRatio},
		users:  traffic{to: time.Millisecond},
		surge:  traffic{rate: 30, reply: noReply},
		others: []traffic{{rate: 3, addresses: 1, isOneURL: true}},
	}, waitedAtMost(25))
	for name, remedy := range map[string]setting{"failure_ratio": failureRatio, "health check": healthCheck} {
		add("idle, hangs, then a flood, "+name, row{
			route:  []setting{remedy},
			users:  traffic{rate: 0.1},
			surge:  traffic{rate: 30},
			faults: onAll(hangs),
			warmUp: 15 * time.Minute,
		}, waitedAtMost(30))
	}
}

// Requests go to the backends that work.
func failoverRows(add table) {
	add("500, backup", row{faults: onFirst(responds(500)), hasBackup: true}, servedAtLeast(85))
	add("503, backup, users at 2 rps",
		row{faults: onFirst(responds(503)), hasBackup: true, users: traffic{rate: 2}, warmUp: time.Minute},
		servedAtLeast(78))
	add("97 % 503, backup", row{faults: onFirst(flaky(503, 97)), hasBackup: true}, servedAtLeast(88))
	add("97 % 503, backup, users at 300 rps",
		row{faults: onFirst(flaky(503, 97)), hasBackup: true, users: traffic{rate: 300}, length: 30 * second},
		servedAtLeast(80))

	// The primary is asked first, but must not take all trials. The next probe is far away.
	for _, primaryFault := range []effect{refuses, hangs} {
		add(primaryFault.name+", backup recovers", row{
			hasBackup: true,
			route:     []setting{rareProbes},
			faults:    append(onFirst(primaryFault), fault{effect: responds(503), first: 1, last: 1, to: 20 * second}),
			countFrom: 23 * second,
			length:    33 * second,
		}, servedAtLeast(98))
	}

	add("hangs, backup, retries", row{faults: onFirst(hangs), hasBackup: true, route: retries()}, servedAtLeast(89))
	add("hangs, backup, try_timeout_ms",
		row{faults: onFirst(hangs), hasBackup: true, route: retries(tryTimeout)}, servedAtLeast(100))

	// This is a price: a canceled request is no failure. The other two rows have its remedies.
	givesUp := func(route ...setting) row {
		users := traffic{patience: 5 * second}
		return row{route: route, users: users, faults: onFirst(hangs), hasBackup: true, countFrom: 20 * second}
	}
	add("hangs, backup, clients give up", givesUp(longTimeout), staysOnPrimary)
	add("hangs, backup, clients give up, health check", givesUp(longTimeout, healthCheck), servedAtLeast(100))
	add("hangs, backup, clients give up after the timeout", givesUp(), servedAtLeast(98))

	// try_timeout_ms expires before the 2 s for connecting. The fault begins before the first connection.
	noConnection := row{
		route:     retries(tryTimeout),
		users:     traffic{postShare: 1},
		faults:    []fault{{effect: blackhole, from: -time.Millisecond}},
		hasBackup: true,
		warmUp:    time.Millisecond,
	}
	add("blackhole, backup, try_timeout_ms, POSTs", noConnection, servedAtLeast(100))

	// These retries are more than the budget allows.
	noConnection.hasBackup = false
	noConnection.primaries = 2
	noConnection.route = retries(tryTimeout, roundRobin)
	noConnection.users.rate = 100
	add("one of two blackholes, try_timeout_ms, POSTs", noConnection, servedAtLeast(100))

	add("one of three hangs", row{faults: onFirst(hangs), primaries: 3, route: retries()}, servedAtLeast(97))
	add("one of three is malformed",
		row{faults: onFirst(malformed), primaries: 3, route: retries()}, servedAtLeast(99.5))
	add("one of three responds 500", row{faults: onFirst(responds(500)), primaries: 3}, servedAtLeast(96))
	add("one of three responds 502, and all now and then 500, round robin", row{
		primaries: 3,
		route:     []setting{roundRobin},
		faults:    []fault{{effect: flaky(500, 10), last: 2, from: -defaultWarmUp}, {effect: responds(502)}},
		length:    5 * second,
	}, firstShareBetween(0, 10))
	add("one of three responds 503, round robin",
		row{faults: onFirst(responds(503)), primaries: 3, route: []setting{roundRobin}}, servedAtLeast(97))
}

// p2c takes requests away from a backend that is busy or fails, and rewards none for answering at once.
func p2cRows(add table) {
	// onOneNode returns a row in which the first backend has a fault for as long as it takes to send 2,000 requests.
	onOneNode := func(primaries int, rate float64, onFirstBackend effect) row {
		return row{
			primaries: primaries,
			idleNodes: 2,
			users:     traffic{rate: rate},
			faults:    onFirst(onFirstBackend),
			warmUp:    time.Millisecond,
			length:    time.Duration(2000 / rate * float64(second)),
		}
	}

	// A slow backend gets at most two fifths of its equal share, which is 50 % or 33.3 %.
	add("one of two is slow", onOneNode(2, 240, slower(10)), firstShareBetween(0, 20))
	add("one of three is slow", onOneNode(3, 240, slower(10)), firstShareBetween(0, 13.3))

	threeNodes := onOneNode(3, 240, slower(10))
	threeNodes.idleNodes = 0
	add("one of three is slow, three nodes", threeNodes, firstShareBetween(0, 13.3))

	justStarted := onOneNode(3, 80, slower(10))
	justStarted.length = 3 * second
	add("one of three is slow, just after a start", justStarted, firstShareBetween(0, 13.3))

	// An empty document root, a wrong key or a used-up account must not turn half an outage into a whole one. So a
	// backend that responds at once gets at most four points more than its equal share.
	for _, quick := range []effect{responds(401), responds(404), responds(429)} {
		add("one of two: "+quick.name+", users at 10 rps", onOneNode(2, 10, quick), firstShareBetween(0, 54))
		add("one of two: "+quick.name+", users at 500 rps", onOneNode(2, 500, quick), firstShareBetween(0, 54))
		add("one of three: "+quick.name, onOneNode(3, 100, quick), firstShareBetween(0, 37.3))
	}
	add("one of three: 200 at once", onOneNode(3, 240, responds(200)), firstShareBetween(0, 37))

	afterSuccesses := onOneNode(2, 200, responds(404))
	afterSuccesses.warmUp = defaultWarmUp
	add("one of two: 404 after successes", afterSuccesses, firstShareBetween(0, 54))

	// The breaker does not count a 507, so only p2c can avoid that backend.
	for _, rate := range []float64{5, 240, 1500} {
		add(fmt.Sprintf("one of three: 507, users at %g rps", rate),
			onOneNode(3, rate, responds(507)), firstShareBetween(0, 5))
	}

	// p2c avoids a failing backend for at most 10 s, so the row counts from 10 s after the fault.
	recovered := onOneNode(3, 50, responds(507))
	recovered.faults[0].to = 2 * time.Minute
	recovered.countFrom = 130 * second
	recovered.length = 150 * second
	add("one of three recovers from 507s", recovered, firstShareBetween(28, 38))

	// Whatever strangers provoke, they cannot steer the users away from one of three healthy backends.
	for attack, bad := range map[string]reply{
		"long requests": {status: 200, takes: 4 * second},
		"404":           errorReply(404),
		"507":           errorReply(507),
	} {
		for pattern, stranger := range map[string]traffic{
			"once":         {rate: 0.001, to: time.Millisecond}, // only the first request
			"in a burst":   {rate: 100, to: second / 5},
			"all the time": {rate: 50},
		} {
			stranger.reply = bad
			add(attack+" "+pattern, row{
				primaries: 3,
				idleNodes: 2,
				route:     []setting{longTimeout},
				users:     traffic{rate: 50},
				others:    []traffic{stranger},
				length:    15 * second,
			}, eachShareAtLeast(15))
		}
	}
}

// A backend that stays slow is named in the status, and gets few requests as long as the others can do without it. With
// three backends, a share of about 33 % means that the first one is not avoided.
func slowBackendRows(add table) {
	// staysSlow returns a row in which the first of three backends is 20 times slower, followed by more faults. Finding
	// that out takes 30 s. The row counts the 30 s after countFrom.
	staysSlow := func(countFrom time.Duration, more ...fault) row {
		return row{
			primaries: 3,
			route:     retries(),
			users:     traffic{rate: 120},
			faults:    append(onFirst(slower(20)), more...),
			countFrom: countFrom,
			length:    countFrom + 30*second,
		}
	}
	othersFrom45s := func(e effect) fault { return fault{effect: e, first: 1, last: 2, from: 45 * second} }
	fast := p99AtMost(150 * time.Millisecond) // the slow backend takes 800 ms
	alwaysNamedSlow := namedSlowAtLeast(100)
	equalShare := firstShareBetween(30, 37)

	// Three nodes send a probe every 10 s each, which is 0.25 % of 120 requests a second.
	add("one of three stays slow", staysSlow(35*second), servedAtLeast(100), fast, firstShareBetween(0.1, 0.4))

	twoOfFive := staysSlow(45 * second)
	twoOfFive.primaries = 5
	twoOfFive.faults[0].last = 1
	add("two of five stay slow", twoOfFive, servedAtLeast(100), fast, alwaysNamedSlow)

	// The same probes are 1 % of 30 requests a second.
	quiet := staysSlow(35 * second)
	quiet.users.rate = 30
	add("stays slow, users at 30 rps", quiet, alwaysNamedSlow, firstShareBetween(0.5, 1.5))

	// Now and then, a run of long requests makes another backend look as slow, and the 30 s begin again.
	someLong := staysSlow(75 * second)
	someLong.route = retries(longTimeout)
	someLong.users.longShare = 0.1
	add("stays slow, a tenth of the requests are long", someLong, namedSlowAtLeast(95), firstShareBetween(0, 1))

	fewErrors := staysSlow(45*second, onAll(flaky(500, 1))...)
	add("stays slow, 1 % 500", fewErrors, alwaysNamedSlow, firstShareBetween(0, 1))

	withBackup := staysSlow(35 * second)
	withBackup.hasBackup = true
	add("stays slow, backup", withBackup, fast, staysOnPrimary)

	onlyPrimary := withBackup
	onlyPrimary.primaries = 1
	add("stays slow, the only primary", onlyPrimary, staysOnPrimary, noneNamedSlow)

	// The operator has chosen where the requests go.
	for name, balance := range map[string]setting{"round robin": roundRobin, "hash": hash} {
		chosen := staysSlow(45 * second)
		chosen.route = retries(balance)
		add("stays slow, "+name, chosen, alwaysNamedSlow, equalShare)
	}

	// Weighted upstreams, such as providers, may differ on purpose.
	weighted := staysSlow(45 * second)
	weighted.route = retries(equalWeights)
	add("stays slow, weights", weighted, noneNamedSlow, equalShare)

	// The fault ends after 50 s, and the next probe of each node follows within 10 s.
	recovers := staysSlow(63 * second)
	recovers.faults[0].to = 50 * second
	add("recovers", recovers, noneNamedSlow, equalShare)

	// Each probe needs a new connection.
	farAway := recovers
	farAway.handshake = 150 * time.Millisecond
	add("recovers, far away", farAway, noneNamedSlow, equalShare)

	besideStranger := staysSlow(65 * second)
	besideStranger.faults[0].to = 50 * second
	besideStranger.others = []traffic{{rate: 120, addresses: 1, reply: errorReply(404)}}
	add("recovers, a stranger gets 404s", besideStranger, noneNamedSlow, equalShare)

	// It is now slow only because it gets few requests. Its chance to warm up comes five minutes after it became slow.
	coldCache := staysSlow(330*second, fault{effect: needsItsCache, from: 70 * second})
	coldCache.faults[0].to = 70 * second
	coldCache.users.rate = 30
	add("recovers, but its cache has gone cold", coldCache, noneNamedSlow, firstShareBetween(28, 38))

	// This is the price of that chance, over two whole periods.
	tenMinutes := staysSlow(35 * second)
	tenMinutes.users.rate = 60
	tenMinutes.length = tenMinutes.countFrom + 10*time.Minute
	add("stays slow for ten minutes", tenMinutes, namedSlowAtLeast(99.5), firstShareBetween(0.5, 1.2))

	limitedStranger := staysSlow(45 * second)
	limitedStranger.others = []traffic{{rate: 2, addresses: 1, reply: errorReply(429)}}
	add("stays slow, a stranger gets 429s", limitedStranger, fast, alwaysNamedSlow)

	oneDown := staysSlow(45*second, fault{effect: refuses, first: 3, last: 3, from: -defaultWarmUp})
	oneDown.primaries = 4
	add("one of four stays slow, and one is down", oneDown, alwaysNamedSlow)

	// In the next rows, the others need its help.
	anotherDies := staysSlow(40*second, fault{effect: refuses, first: 1, last: 1, from: 45 * second})
	anotherDies.capacity = capacity{workers: 5}
	anotherDies.length = 80 * second
	add("stays slow, and another one dies", anotherDies, servedAtLeast(99.5))

	allSlow := staysSlow(50*second, othersFrom45s(slower(20)))
	add("stays slow, and the others slow down too", allSlow, noneNamedSlow, equalShare)

	// Only the slow backend can serve a request, so it must get its equal share again.
	for _, failure := range []effect{responds(404), responds(429), responds(500), responds(503), hangs} {
		othersFail := staysSlow(46*second, othersFrom45s(failure))
		othersFail.route = []setting{longTimeout}
		add("stays slow, and the others: "+failure.name, othersFail, servedAtLeast(30))
	}

	// p2c takes a redirect for a success, so it sends the slow backend only one request at a time.
	othersRedirect := staysSlow(46*second, othersFrom45s(responds(302)))
	add("stays slow, and the others: 302", othersRedirect, firstShareBetween(2, 100))

	for _, status := range []int{404, 429, 500, 503} {
		othersFlaky := staysSlow(46*second, othersFrom45s(flaky(status, 30)))
		othersFlaky.route = nil
		add(fmt.Sprintf("stays slow, and the others: 30 %% %d", status), othersFlaky, firstShareBetween(5, 100))
	}

	// This is a price: it takes a majority of fast backends to name one as slow.
	oneOfTwo := staysSlow(35 * second)
	oneOfTwo.primaries = 2
	add("one of two stays slow", oneOfTwo, noneNamedSlow, firstShareBetween(3, 20))
}

// No backend is named or avoided unless it is slower than the others for the same kind of requests.
func falseAlarmRows(add table) {
	for _, rate := range []float64{0.5, 10} {
		// Each row has a warm-up of 300 requests, and then counts 3,000.
		addAtRate := func(name string, given row) {
			given.primaries = 3
			given.route = []setting{longTimeout}
			given.users.rate = rate
			given.warmUp = time.Duration(300 / rate * float64(second))
			given.length = 10 * given.warmUp
			add(fmt.Sprintf("%s, users at %g rps", name, rate), given, noneNamedSlow, firstShareBetween(29, 38))
		}

		addAtRate("all become slow", row{faults: onAll(slower(100))})
		for _, percent := range []float64{10, 50, 80} {
			someLong := row{users: traffic{longShare: percent / 100}}
			addAtRate(fmt.Sprintf("%g %% of the requests are long", percent), someLong)
		}
	}

	add("strangers send long requests",
		row{primaries: 3, others: strangers(200, reply{status: 200, takes: 2 * second})}, noneNamedSlow)
	add("one caller sends long requests, hash", row{
		primaries: 3,
		route:     []setting{hash},
		others:    strangers(1, reply{status: 200, takes: 2 * second}),
	}, noneNamedSlow)
	// 60 ms is enough to count as slow, but only successes are compared.
	add("the others redirect at once", row{
		primaries: 3,
		users:     traffic{reply: reply{status: 200, takes: 60 * time.Millisecond}},
		faults:    []fault{{effect: responds(302), first: 1, last: 2}},
	}, noneNamedSlow, servedAtLeast(20))
	// Neither period lasts the 30 s that it takes.
	add("slow for 20 s, twice", row{
		primaries: 3,
		users:     traffic{rate: 60},
		faults: []fault{
			{effect: slower(20), to: 20 * second},
			{effect: slower(20), from: 30 * second, to: 50 * second},
		},
	}, noneNamedSlow)
	// 20 ms is below the 50 ms from which a backend can count as slow.
	add("20 times slower, but quick", row{
		primaries: 3,
		users:     traffic{reply: reply{status: 200, takes: time.Millisecond}},
		faults:    onFirst(slower(20)),
	}, noneNamedSlow)

	// Every 40 s, the next backend is down for 5 s.
	deployment := row{primaries: 3, route: retries(), length: 150 * second}
	for i := range 3 {
		from := time.Duration(i) * 40 * second
		deployment.faults = append(deployment.faults,
			fault{effect: refuses, first: i, last: i, from: from, to: from + 5*second},
			fault{effect: cold, first: i, last: i, from: from})
	}
	add("rolling deployment, cold afterwards", deployment, servedAtLeast(100), noneNamedSlow)
}

// A restart costs no more than the time that it takes.
func restartRows(add table) {
	// The random scenarios would allow one response time more. An unreachable backend is tried each second, and without
	// a breaker, retries bridge up to the last 0.7 s.
	noSlower := servedAsWithoutBreaker(1700 * time.Millisecond)
	report := reply{status: 200, takes: 8 * second}
	slowService := func(users traffic, faults []fault, more ...setting) row {
		users.reply = report
		return row{
			route:  append(retries(longTimeout), more...),
			users:  users,
			faults: faults,
			warmUp: 20 * second,
			length: 40 * second,
		}
	}
	downFor := func(downtime time.Duration) []fault { return []fault{{effect: crashes, to: downtime}} }
	oneURL := traffic{addresses: 1, isOneURL: true}

	add("responses take 8 s, down for 2 s", slowService(traffic{}, downFor(2*second)), servedAsWithoutBreaker(0))
	add("responses take 8 s, down for 2 s, one client with one URL",
		slowService(oneURL, downFor(2*second)), noSlower)
	add("responses take 8 s, down for 12 s", slowService(traffic{}, downFor(12*second)), noSlower)
	add("responses take 8 s, down for 12 s, health check", slowService(traffic{}, downFor(12*second), healthCheck),
		noSlower)

	// The requests in progress break before a node sees a refused connection. On reused connections, that would not
	// count.
	withoutKeepAlive := append(downFor(2*second), fault{effect: closesConnections, from: -20 * second})
	add("responses take 8 s, down for 2 s, one client with one URL, no keep-alive",
		slowService(oneURL, withoutKeepAlive), noSlower)

	// The backend is behind a proxy, which drops the requests in progress and then responds with 503.
	behindProxy := append(downFor(time.Millisecond), fault{effect: responds(503), to: 2 * second})
	add("responses take 8 s, 503 for 2 s", slowService(traffic{}, behindProxy), servedAsWithoutBreaker(0))

	add("long backoff bridges 3 s", row{
		route:  retries(longBackoff),
		faults: []fault{{effect: refuses, to: 3 * second}},
		length: 10 * second,
	}, servedAtLeast(94))
	add("cold afterwards", row{
		route:    retries(),
		capacity: capacity{workers: 8},
		users:    traffic{rate: 150},
		faults:   []fault{{effect: refuses, to: 3 * second}, {effect: cold, from: 3 * second}},
		length:   30 * second,
	}, servedAtLeast(88))

	// This is a price: until its probe, a backend that is back leaves its load to the other. Both run at 75 %.
	// The result depends on the order of the first retries: in other orders, as few as 81 % are served.
	busyPair := row{
		primaries: 2,
		route:     retries(),
		capacity:  capacity{workers: 16},
		users:     traffic{rate: 12, reply: reply{status: 200, takes: 2 * second}},
		faults:    downFor(second),
	}
	add("one of two busy backends, down for 1 s", busyPair, servedAtLeast(85))
	busyPair.route = retries(earlyProbes)
	add("one of two busy backends, down for 1 s, open_ms 1000", busyPair, servedAtLeast(98))

	// Every 4 s, the next backend is down for 3 s. The strangers use up the retry budget.
	deployment := row{
		primaries: 3,
		route:     retries(),
		users:     traffic{postShare: 0.2},
		others:    strangers(200, errorReply(503)),
		length:    17 * second,
	}
	for i := range 3 {
		from := time.Duration(i) * 4 * second
		deployment.faults = append(deployment.faults,
			fault{effect: refuses, first: i, last: i, from: from, to: from + 3*second})
	}
	add("rolling deployment, 200 strangers", deployment, servedAtLeast(99.5))
}

// An overloaded backend keeps the users that it can serve, and retries do not multiply its load.
func overloadRows(add table) {
	// At 40 ms for each request, this is a capacity of 100 a second.
	sheds := capacity{workers: 4, queue: 8}
	surgeTo := func(rate float64) traffic { return traffic{rate: rate - 30} } // the users send 30 already

	add("three times the capacity",
		row{capacity: sheds, surge: surgeTo(300), length: 20 * second}, servedAsWithoutBreaker(0))
	add("three times the capacity, failure_ratio",
		row{capacity: sheds, surge: surgeTo(300), length: 20 * second, route: []setting{failureRatio}},
		servedAtLeast(24))
	add("1.5 times the capacity, retries",
		row{capacity: sheds, surge: surgeTo(150), length: 20 * second, route: retries()},
		servedAtLeast(57), loadAtMost(127))
	// Three backends with endless queues serve 25 requests a second each, and together get 55 + 95.
	add("twice the capacity for 10 s, three queue, retries", row{
		primaries: 3,
		capacity:  capacity{workers: 1},
		route:     retries(),
		users:     traffic{rate: 55},
		surge:     traffic{rate: 95, to: 10 * second},
	}, servedAtLeast(52))
	// The first backend can serve 33 requests a second, and its equal share would be 60.
	add("one of three is small and sheds", row{
		primaries: 3,
		capacity:  capacity{workers: 4, queue: 4},
		users:     traffic{rate: 180},
		faults:    onFirst(slower(3)),
		length:    30 * second,
	}, servedAtLeast(95))
}

// A backend that serves some requests keeps them.
func partialFaultRows(add table) {
	add("67 % 503", row{faults: onAll(flaky(503, 67))}, servedAsWithoutBreaker(0))
	add("10 % 503, retries", row{faults: onAll(flaky(503, 10)), route: retries()}, servedAtLeast(99.5), loadAtMost(115))
	add("30 % 503, retries, users at 300 rps",
		row{faults: onAll(flaky(503, 30)), route: retries(), users: traffic{rate: 300}, length: 20 * second},
		servedAtLeast(82), loadAtMost(125))

	// After the warm-up, an endpoint breaks that gets the given share of all requests.
	broken := func(percent, rate float64) row {
		share := rate * percent / 100
		return row{
			users: traffic{rate: rate - share},
			others: []traffic{
				{rate: share, from: -defaultWarmUp, to: time.Millisecond},
				{rate: share, reply: errorReply(500)},
			},
		}
	}
	add("30 % broken", broken(30, 30), servedAtLeast(100))

	// A frontend server is one client. With GraphQL, it also has only one URL.
	isNeverRejected := rejectedBetween(0, 0)
	add("90 % broken, one client", row{users: traffic{addresses: 1, brokenShare: 0.9}}, isNeverRejected)
	add("50 % 502, one client with one URL",
		row{users: traffic{addresses: 1, isOneURL: true}, faults: onAll(flaky(502, 50)), idleNodes: 2}, isNeverRejected)

	withBackup := broken(30, 30)
	withBackup.hasBackup = true
	add("30 % broken, backup", withBackup, servedAtLeast(100), staysOnPrimary)

	quiet := broken(95, 5)
	quiet.warmUp = 5 * time.Minute
	quiet.length = 10 * time.Minute
	add("95 % broken, 5 rps", quiet, servedAtLeast(95))

	// This is a price: the backup takes over, and only a health check would show that it is broken too.
	badBackup := broken(87, 30)
	badBackup.hasBackup = true
	badBackup.faults = []fault{{effect: responds(401), first: 1, last: 1}}
	add("87 % broken, backup responds 401", badBackup, servedAtLeast(13.8))

	badBackup.route = []setting{healthCheck}
	badBackup.faults = []fault{{effect: responds(401), first: 1, last: 1, from: -defaultWarmUp}}
	add("87 % broken, backup responds 401, health check", badBackup, servedAtLeast(100))
}

// Strangers, whose requests the backend fails, cannot cut it off for the users whom it serves.
func strangerRows(add table) {
	for attack, reply := range map[string]reply{"500": errorReply(500), "hang": noReply, "no reply": lostReply} {
		for _, addresses := range []int{3, 200} {
			for _, rate := range []float64{30, 2, 0.1} { // the warm-up has 90 requests at each rate
				add(fmt.Sprintf("%d strangers, %s, users at %g rps", addresses, attack, rate), row{
					users:  traffic{rate: rate},
					others: strangers(addresses, reply),
					warmUp: time.Duration(90 / rate * float64(second)),
				}, servedAtLeast(99.5))
			}
		}
	}

	few := strangers(3, errorReply(500))
	many := strangers(200, errorReply(500))
	quiet := traffic{rate: 2}

	add("200 strangers, users in bursts",
		row{users: traffic{rate: 2, burst: 12}, others: many, warmUp: 2 * time.Minute}, servedAtLeast(99.5))

	looksBusy := traffic{rate: 1000, addresses: 200, from: -second, to: time.Millisecond}
	add("200 strangers who first make the service look busy",
		row{users: quiet, others: append([]traffic{looksBusy}, many...), warmUp: time.Minute}, servedAtLeast(99.5))

	for _, primaries := range []int{1, 8} {
		add(fmt.Sprintf("3 strangers on a new node, %d backends, users at 0.1 rps", primaries),
			row{primaries: primaries, users: traffic{rate: 0.1}, others: few, warmUp: time.Millisecond},
			servedAtLeast(100))
	}

	add("200 strangers, only one node has traffic",
		row{users: quiet, others: many, idleNodes: 2, warmUp: time.Minute}, servedAtLeast(99.5))
	add("3 strangers on the other nodes", row{
		users:  traffic{rate: 10, addresses: 1, isOneURL: true, nodes: []int{2}},
		others: []traffic{{addresses: 3, reply: errorReply(502), nodes: []int{0, 1}}},
	}, servedAtLeast(100))

	for name, policy := range map[string][]setting{"p2c": nil, "round robin": {roundRobin}} {
		add("200 strangers, three backends, "+name,
			row{primaries: 3, route: policy, others: strangers(200, lostReply), idleNodes: 2},
			servedAtLeast(100), breakersStayClosed)
	}

	add("3 strangers, backup, users at 2 rps", row{users: quiet, others: few, hasBackup: true}, servedAtLeast(99))
	add("200 strangers, backup, users at 2 rps", row{users: quiet, others: many, hasBackup: true}, servedAtLeast(99))
	add("200 strangers, backup", row{others: many, hasBackup: true}, staysOnPrimary)
	add("2 strangers, failure_ratio",
		row{users: traffic{rate: 10}, others: strangers(2, errorReply(500)), route: []setting{failureRatio}},
		servedAtLeast(99.5))
	add("200 strangers use up the retry budget, 10 % 503",
		row{others: strangers(200, errorReply(503)), faults: onAll(flaky(503, 10)), route: retries()},
		servedAtLeast(90), loadAtMost(108))

	// This is a price: the strangers' 60 of 90 requests a second fail. That is above a ratio of 0.3, and below 0.9.
	ratio := func(value float64) row {
		return row{
			route:  []setting{func(c *proxy.UpstreamConfig) { c.Breaker.FailureRatio = value }},
			others: []traffic{{rate: 60, reply: errorReply(502)}},
		}
	}
	add("5000 strangers, failure_ratio 0.3", ratio(0.3), rejectedBetween(10, 100))
	add("5000 strangers, failure_ratio 0.9", ratio(0.9), servedAtLeast(100))

	// With failure_ratio there are no trials, so only a probe can close the breaker.
	probesAfterOutage := func(others []traffic) row {
		return row{
			route:     []setting{failureRatio},
			users:     quiet,
			others:    others,
			faults:    []fault{{effect: responds(503), to: 20 * second}},
			countFrom: 20 * second,
			length:    80 * second,
		}
	}
	add("no strangers after an outage, failure_ratio", probesAfterOutage(nil), servedAtLeast(93))
	add("1 stranger after an outage, failure_ratio",
		probesAfterOutage(strangers(1, errorReply(500))), servedAtLeast(75))

	// This is a price: two strangers can take turns.
	add("2 strangers after an outage, failure_ratio",
		probesAfterOutage(strangers(2, errorReply(500))), servedAtLeast(10))

	// In an outage, the latest failure is nearly always the main client's.
	frontend := probesAfterOutage([]traffic{{rate: 2, reply: errorReply(500)}})
	frontend.users = traffic{rate: 10, addresses: 1}
	add("a few strangers beside one frontend after an outage, failure_ratio", frontend, servedAtLeast(88))

	// The row counts from 5 s after the outage, which is how long a breaker stays open.
	add("1 stranger after a short outage", row{
		users:     traffic{rate: 2, addresses: 3},
		others:    []traffic{{rate: 100, addresses: 1, isOneURL: true, reply: errorReply(502)}},
		faults:    []fault{{effect: responds(502), to: 6 * second}},
		idleNodes: 2,
		countFrom: 11 * second,
		length:    21 * second,
	}, servedAtLeast(100))

	// These are prices: the node has not seen the service work.
	afterOutage := row{
		users:     quiet,
		others:    few,
		faults:    []fault{{effect: refuses, to: time.Minute}},
		warmUp:    time.Minute,
		countFrom: time.Minute,
		length:    2 * time.Minute,
	}
	add("3 strangers after an outage", afterOutage, servedAtLeast(98))

	// A crowd begins at 8, so trials are not paced once the users who failed in the outage are forgotten, after 10 s.
	later := afterOutage
	later.others = strangers(7, errorReply(502))
	later.countFrom += 10 * second
	add("7 strangers, from 10 s after an outage", later, servedAtLeast(100))

	afterOutage.others = many
	add("200 strangers after an outage", afterOutage, servedAtLeast(58))
	add("200 strangers on a new node", row{users: quiet, others: many, warmUp: time.Millisecond}, servedAtLeast(59))
}

// strangers send 40 requests per second for which the backend has a bad reply.
func strangers(addresses int, bad reply) []traffic {
	return []traffic{{rate: 40, addresses: addresses, reply: bad}}
}

// onFirst gives the first backend a fault for the whole row.
func onFirst(e effect) []fault { return []fault{{effect: e}} }

// onAll gives every backend a fault for the whole row.
func onAll(e effect) []fault { return []fault{{effect: e, last: 99}} }

// retries returns the settings of the first route in config.yaml, followed by more: a timeout of 5 s, and three retries
// with a backoff from 100 ms.
func retries(more ...setting) []setting {
	shipped := func(c *proxy.UpstreamConfig) {
		c.TimeoutMS = 5000
		c.Retry.Attempts = 3
		c.Retry.BackoffMS = 100
	}
	return append([]setting{shipped}, more...)
}

// longBackoff keeps retrying for many seconds.
func longBackoff(c *proxy.UpstreamConfig) {
	c.Retry.Attempts = 10
	c.Retry.BackoffMS = 1000
}

// healthCheck adds an active health check with the defaults: every 5 s, with a timeout of 1 s.
func healthCheck(c *proxy.UpstreamConfig) {
	c.HealthCheck = &pool.HealthCheckConfig{}
	c.HealthCheck.SetDefaults()
	c.HealthCheck.Path = "/health"
}

func longTimeout(c *proxy.UpstreamConfig)  { c.TimeoutMS = 120_000 }
func tryTimeout(c *proxy.UpstreamConfig)   { c.Retry.TryTimeoutMS = 1000 }
func failureRatio(c *proxy.UpstreamConfig) { c.Breaker.FailureRatio = 0.5 }
func rareProbes(c *proxy.UpstreamConfig)   { c.Breaker.OpenMS = 60_000 }
func earlyProbes(c *proxy.UpstreamConfig)  { c.Breaker.OpenMS = 1000 }
func roundRobin(c *proxy.UpstreamConfig)   { c.Balance = "round_robin" }
func hash(c *proxy.UpstreamConfig)         { c.Balance = "hash" }

// equalWeights gives each backend the weight 1.
func equalWeights(c *proxy.UpstreamConfig) {
	for i := range c.Upstreams {
		c.Upstreams[i].Weight = new(1)
	}
}
