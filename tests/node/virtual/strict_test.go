package virtual

import (
	"bufio"
	"net/http"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A strict limit asks Redis about each request. That is the default below 20 requests a second, and for every quota.
// Otherwise, the node decides alone: with leased tokens for a rate, and by reporting later for a quota.
func TestQuotasAndSmallRatesAreStrictByDefault(t *testing.T) {
	t.Parallel()
	tests := []struct{ limit, wantSource string }{
		{`{rps: 19}`, "redis"},
		{`{rps: 19, burst: 1000}`, "redis"}, // the burst does not matter
		{`{rps: 19, strict: false}`, "lease"},
		{`{rps: 20}`, "lease"},
		{`{rps: 20, strict: true}`, "redis"},
		{`{rate: 1199, per: minute}`, "redis"},
		{`{rate: 1200, per: minute}`, "lease"}, // 20 a second
		{`{quota: 1000, per: day}`, "redis"},
		{`{quota: 1000, per: day, strict: false}`, "write_behind"},
		{`{quota: 100000000000, per: day}`, "redis"},
		{`{quota: 1000000, per: day, shadow: true}`, "redis"},
		{`{quota: 1000000, per: day, on_redis_down: open}`, "redis"},
		{`{quota: unlimited, per: day}`, "redis"},
		{`{quota: unlimited, per: day, strict: false}`, "write_behind"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.limit), func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				b.startRedis()
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - ` + test.limit)

				node.get("/first") // needs Redis in any case
				node.get("/second")

				node.expectLog(`"path":"/second"`, `"limit_source":"`+test.wantSource+`"`)
			})
		})
	}
}

// takeASecond is an upstream that needs a second for each request.
func takeASecond(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) }

// Whichever limit refuses a flood, the small limits beside it must not be charged and refunded for each request.
func TestRefusedFloodCostsFewScripts(t *testing.T) {
	t.Parallel()
	const requests = 1000
	tests := []struct {
		refusingLimit  string
		wantMaxScripts int
	}{
		// The flood lasts 100 ms, and a node remembers a used-up rate or quota for a second. So a few scripts do,
		// and 10 is a round bound for that.
		{`{rate: 1, per: day}`, 10},
		{`{quota: 1, per: day}`, 10},
		// A node remembers a full concurrency limit for only 15 ms, so 7 requests get further. Each takes 6 scripts:
		// two tries for a permit, two charges and two refunds.
		{`{concurrency: 1}`, 7 * 6},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.refusingLimit), func(t *testing.T) {
			inBubble(t, takeASecond, func(b *bubble) {
				redis := b.startRedis()
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {rate: 100, per: hour}
      - {quota: 1000, per: month}
      - ` + test.refusingLimit)
				_, first := node.dial(getRequest) // uses up the last limit

				before := redis.Scripts()
				for range requests {
					if got := node.get("/a"); got != http.StatusTooManyRequests {
						b.Fatalf("got status %d, want 429", got)
					}
					time.Sleep(100 * time.Microsecond)
				}

				if got := redis.Scripts() - before; got > test.wantMaxScripts {
					b.Errorf("%d refused requests cost %d scripts, want at most %d", requests, got, test.wantMaxScripts)
				}
				node.expectResponse(first, http.StatusOK) // the flood has not harmed the admitted request
			})
		})
	}
}

// By the time that a request has waited for its rate, the permit can be free.
func TestFullConcurrencyLimitDoesNotRejectBeforeAQueue(t *testing.T) {
	t.Parallel()
	inBubble(t, takeASecond, func(b *bubble) {
		b.startRedis()
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {key_by: global, concurrency: 1}
      - {key_by: "header:X-Team", rate: 30, per: minute, burst: 1, wait_ms: 5000}
`)
		_, first := node.dial(getStart + "X-Team: ann\r\n\r\n") // holds the permit for a second

		// Bob still has his burst, so he needs the permit now.
		if got := node.get("/a", "X-Team", "bob"); got != http.StatusTooManyRequests {
			b.Errorf("Bob got %d, want 429", got)
		}

		// Ann first waits for two seconds for her next token.
		if got := node.get("/a", "X-Team", "ann"); got != http.StatusOK {
			b.Errorf("Ann got %d, want 200", got)
		}
		node.expectResponse(first, http.StatusOK)
	})
}

// A shadow limit only reports what it would reject. The rate of 10 is a real limit beside it, which admits all three.
func TestFullShadowConcurrencyLimitRejectsNothing(t *testing.T) {
	t.Parallel()

	inBubble(t, takeASecond, func(b *bubble) {
		b.startRedis()
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {rps: 10}
      - {concurrency: 1, shadow: true}
`)

		// Three requests overlap. The third comes within the 15 ms for which the node remembers that the limit is full.
		var responses []*bufio.Reader
		for range 3 {
			_, response := node.dial(getRequest)
			responses = append(responses, response)
			time.Sleep(5 * time.Millisecond)
		}

		for _, response := range responses {
			node.expectResponse(response, http.StatusOK)
		}
	})
}
