package virtual

import (
	"bufio"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startDistantRedis starts a Redis whose replies take a millisecond. Many requests of a flood arrive in that time.
func (b *bubble) startDistantRedis() *fakeredis.Server {
	redis := b.startRedis()
	redis.SetLag(time.Millisecond)
	return redis
}

// flood sends a request on each of 200 connections, again 5 ms after each response, for some time. It returns the
// number of responses with each status.
func (g *gateway) flood(request string, lasts time.Duration) (statuses map[int]int) {
	statuses = map[int]int{}
	var mu sync.Mutex // guards statuses

	end := time.Now().Add(lasts)
	var clients sync.WaitGroup
	for range 200 {
		conn, err := g.connect(g.Context(), "", "")
		g.must(err)

		clients.Go(func() {
			defer conn.Close()
			responses := bufio.NewReader(conn)
			for time.Now().Before(end) {
				_, _ = io.WriteString(conn, request) // the read reports a broken connection
				resp, err := http.ReadResponse(responses, nil)
				if err != nil {
					g.Error(err)
					return
				}
				_, _ = io.Copy(io.Discard, resp.Body)

				mu.Lock()
				statuses[resp.StatusCode]++
				mu.Unlock()
				time.Sleep(5 * time.Millisecond)
			}
		})
		time.Sleep(25 * time.Microsecond) // spreads the connections over the 5 ms
	}

	clients.Wait()
	return statuses
}

// The guide to language models has these limits. Their quota is large, and is still charged in Redis, because of its
// cost_from.
const limitsForStreams = `
      - {key_by: ip, concurrency: 4}
      - {key_by: ip, quota: 100000000, per: month, cost: 1000, cost_from: llm_tokens}
`

// A customer holds all her permits on one node, and floods another one over many connections.
func TestFloodAtAFullConcurrencyLimitCostsFewScripts(t *testing.T) {
	t.Parallel()

	// At first, three requests ask for each permit. Then one asks after each 15 ms of the deny cache.
	const firstAskers = 3 * 4
	tests := []struct {
		name           string
		limits         string
		roundTrip      time.Duration
		pause          time.Duration // between the first rejection and the flood
		wantMaxScripts int
	}{
		{
			name:      "a quota",
			limits:    limitsForStreams,
			roundTrip: time.Millisecond,
			pause:     2 * time.Second,
			// Each asks for 5 ms, and takes 4 scripts: a charge, two tries for a permit, and a refund.
			wantMaxScripts: (firstAskers + 400/20) * 4,
		},
		{
			name:           "asking takes longer than the deny cache lasts",
			limits:         limitsForStreams,
			roundTrip:      6 * time.Millisecond,
			pause:          2 * time.Second,
			wantMaxScripts: (firstAskers + 400/35) * 4,
		},
		{
			name:           "a rate with a queue",
			limits:         limitsForStreams + "      - {key_by: ip, rps: 1000, wait_ms: 1000}",
			roundTrip:      time.Millisecond,
			wantMaxScripts: (firstAskers + 400/20) * 5, // and one script for the rate
		},
		{
			name: "a limit with a queue before a global one",
			limits: `
      - {key_by: ip, concurrency: 50, wait_ms: 1000}
      - {key_by: global, concurrency: 4}
`,
			roundTrip:      time.Millisecond,
			wantMaxScripts: (firstAskers + 400/20) * 4, // a permit, two tries for the other, and a release
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, hang, func(b *bubble) {
				redis := b.startRedis()
				holder := b.startWithLimit(test.limits)
				flooded := b.startWithLimit(test.limits)
				for range 4 {
					holder.dial(getRequest)
				}
				flooded.get("/a") // learns that the limit is full

				time.Sleep(test.pause)
				redis.SetLag(test.roundTrip)
				before := redis.Scripts()
				statuses := flooded.flood(getRequest, 400*time.Millisecond)

				if len(statuses) != 1 || statuses[http.StatusTooManyRequests] < 12_000 { // up to 80 on each connection
					b.Errorf("got the statuses %v, want only 429, over 12,000 times", statuses)
				}
				if got := redis.Scripts() - before; got > test.wantMaxScripts {
					b.Errorf("the flood has cost %d scripts, want at most %d", got, test.wantMaxScripts)
				}
			})
		})
	}
}

// Each request that ends frees one place. Only three requests of the flood may ask for it.
func TestFloodCostsFewScriptsForEachServedRequest(t *testing.T) {
	t.Parallel()
	takeTenMillis := func(http.ResponseWriter, *http.Request) { time.Sleep(10 * time.Millisecond) }

	for _, limit := range []string{`{concurrency: 2}`, `{concurrency: 2, wait_ms: 20}`} {
		t.Run(testutil.CaseName(limit), func(t *testing.T) {
			inBubble(t, takeTenMillis, func(b *bubble) {
				redis := b.startDistantRedis()
				node := b.startWithLimit(limit)
				node.get("/a") // learns how long a request takes
				node.flood(getRequest, 100*time.Millisecond)

				before := redis.Scripts()
				served := node.flood(getRequest, 400*time.Millisecond)[http.StatusOK]

				// A permit is held for 10 ms, and a round trip or two.
				if want := 2 * 400 / 13; served < want {
					b.Errorf("%d requests were served, want at least %d", served, want)
				}
				// Each takes a permit and releases it. Three more find that the limit is full, in two tries each.
				if got, want := redis.Scripts()-before, (2+3*2)*served; got > want {
					b.Errorf("%d served requests have cost %d scripts, want at most %d", served, got, want)
				}
			})
		})
	}
}

// The defence against floods must not refuse requests for which there are permits.
func TestParallelRequestsAreServedSoonAfterARejection(t *testing.T) {
	t.Parallel()
	inBubble(t, takeASecond, func(b *bubble) {
		b.startDistantRedis()
		holder := b.startWithLimit(limitsForStreams)
		other := b.startWithLimit(limitsForStreams)
		for range 4 {
			holder.dial(getRequest)
		}
		time.Sleep(950 * time.Millisecond)
		if got := other.get("/a"); got != http.StatusTooManyRequests {
			b.Errorf("a fifth request got the status %d, want 429", got)
		}

		// The four requests end, and the node with the rejection hears nothing of that.
		time.Sleep(100 * time.Millisecond)
		var responses []*bufio.Reader
		for range 4 {
			_, response := other.dial(getRequest)
			responses = append(responses, response)
		}

		for _, response := range responses {
			other.expectResponse(response, http.StatusOK)
		}
	})
}

// A lockout is checked before the rates, so it sees all requests that those refuse.
func TestRefusedFloodCostsALockoutFewScripts(t *testing.T) {
	t.Parallel()
	requests := map[string]string{
		"anonymous":       getRequest,
		"with a password": getStart + "Authorization: Basic right\r\n\r\n",
	}
	for name, request := range requests {
		t.Run(name, func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				redis := b.startDistantRedis()
				node := b.startWithLimit(`
      - {key_by: ip, rate: 5, per: hour, cost_from: "status:401"}
      - {key_by: ip, rate: 1, per: day}
`)
				node.get("/a") // uses up the rate

				before := redis.Scripts()
				statuses := node.flood(request, 200*time.Millisecond)

				if len(statuses) != 1 || statuses[http.StatusTooManyRequests] < 7000 { // up to 40 on each connection
					b.Errorf("got the statuses %v, want only 429, over 7,000 times", statuses)
				}
				// It takes 21 refusals to count as a flood. 40 requests arrive each millisecond, and are refused within
				// two.
				if got, want := redis.Scripts()-before, 21+2*40; got > want {
					b.Errorf("the flood has cost %d scripts, want at most %d", got, want)
				}
			})
		})
	}
}

// A node reads the debt of a flooding caller only once a second. That must not let the caller escape a lockout.
func TestFloodingCallerIsLockedOut(t *testing.T) {
	t.Parallel()
	const limits = `
      - {key_by: ip, rate: 5, per: hour, cost_from: "status:401", block_s: 900}
      - {key_by: "header:X-Team", rate: 20, per: hour}
`
	inBubble(t, checkPassword, func(b *bubble) {
		b.startRedis()
		flooded := b.startWithLimit(limits)
		other := b.startWithLimit(limits)

		// One team floods its rate with 50 requests a second. From the same address, another one guesses passwords.
		keepFlooding := func(requests int) {
			for range requests {
				flooded.get("/a", "X-Team", "noisy", "Authorization", "Basic right")
				time.Sleep(20 * time.Millisecond)
			}
		}
		keepFlooding(100)
		for range 5 {
			other.get("/a", "X-Team", "sly", "Authorization", "Basic wrong")
		}
		keepFlooding(50)

		if got := flooded.get("/a", "X-Team", "sly", "Authorization", "Basic right"); got != 429 {
			b.Errorf("a second after the lockout began, got the status %d, want 429", got)
		}
	})
}

// A request that waits in the queue of one limit no longer asks for the permit of another.
func TestQueuedRequestsDoNotCountAsAsking(t *testing.T) {
	t.Parallel()
	inBubble(t, takeASecond, func(b *bubble) {
		b.startRedis()
		const limits = `
      - {key_by: ip, concurrency: 2}
      - {key_by: "header:X-Team", concurrency: 1, wait_ms: 60000}
`
		node := b.startWithLimit(limits)
		otherNode := b.startWithLimit(limits)

		// Two requests hold the address's permits until the time 1000 ms and 1010 ms. A third is refused at 992 ms.
		otherNode.dial(getStart + "X-Team: a\r\n\r\n")
		time.Sleep(10 * time.Millisecond)
		otherNode.dial(getStart + "X-Team: b\r\n\r\n")
		time.Sleep(980 * time.Millisecond)
		node.get("/a", "X-Team", "c")

		// At 1008 ms, the deny cache has just lapsed. The one request that may ask gets a permit, and waits for its
		// team.
		time.Sleep(16 * time.Millisecond)
		_, queued := node.dial(getStart + "X-Team: b\r\n\r\n")
		time.Sleep(time.Millisecond)
		_, next := node.dial(getStart + "X-Team: c\r\n\r\n") // its second try, at 1011 ms, gets the other permit

		node.expectResponse(queued, http.StatusOK)
		node.expectResponse(next, http.StatusOK)
	})
}

// By the time that a request has waited for one permit, the next limit can have room.
func TestFullLimitDoesNotRejectBeforeTheQueueOfAnother(t *testing.T) {
	t.Parallel()
	inBubble(t, takeASecond, func(b *bubble) {
		b.startRedis()
		node := b.startWithLimit(`
      - {key_by: "header:X-Team", concurrency: 1, wait_ms: 5000}
      - {key_by: global, concurrency: 1}
`)
		node.dial(getStart + "X-Team: ann\r\n\r\n") // holds both permits for a second

		if got := node.get("/a", "X-Team", "bob"); got != http.StatusTooManyRequests {
			b.Errorf("Bob got %d, want 429", got)
		}
		if got := node.get("/a", "X-Team", "ann"); got != http.StatusOK {
			b.Errorf("Ann got %d, want 200", got)
		}
	})
}

// A queue spreads a burst over time, so the concurrency limit behind it never gets the whole burst at once.
func TestBurstIsQueuedSoonAfterARejection(t *testing.T) {
	t.Parallel()
	queues := []string{
		`{key_by: "header:X-Team", rps: 1, burst: 1, wait_ms: 25000}`,
		`{key_by: "header:X-Team", concurrency: 1, wait_ms: 25000}`,
	}
	takeHalfASecond := func(http.ResponseWriter, *http.Request) { time.Sleep(500 * time.Millisecond) }

	for _, queue := range queues {
		t.Run(testutil.CaseName(queue), func(t *testing.T) {
			inBubble(t, takeHalfASecond, func(b *bubble) {
				b.startDistantRedis()
				node := b.startWithLimit(`[` + queue + `, {key_by: global, concurrency: 2}]`)
				send := func(team string) *bufio.Reader {
					_, response := node.dial(getStart + "X-Team: " + team + "\r\n\r\n")
					return response
				}

				// Three teams ask at once, and the global limit refuses the last one.
				for _, team := range []string{"ann", "bob", "eve"} {
					send(team)
					time.Sleep(10 * time.Millisecond)
				}
				node.expectLog(`"status":429`)
				time.Sleep(5 * time.Second)

				var responses []*bufio.Reader
				for range 10 {
					responses = append(responses, send("ann"))
				}
				for _, response := range responses {
					node.expectResponse(response, http.StatusOK)
				}
			})
		})
	}
}
