package virtual

import (
	"bufio"
	"net/http"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func routeWithLimits(limits string) string {
	return `routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: [` + limits + `]}]`
}

func TestSmallLimitsAreStrictByDefault(t *testing.T) {
	t.Parallel()

	for limit, wantSource := range map[string]string{
		"rps: 19":                                "redis",
		"rps: 19, burst: 1000":                   "redis",
		"rps: 19, strict: false":                 "lease",
		"rps: 20":                                "lease",
		"rps: 20, strict: true":                  "redis",
		"rate: 1199, per: minute":                "redis",
		"rate: 1200, per: minute":                "lease",
		"quota: 999999, per: day":                "redis",
		"quota: 999999, per: day, strict: false": "write_behind",
		"quota: 1000000, per: day":               "write_behind",
		"quota: 1000000, per: day, strict: true": "redis",
		"quota: unlimited, per: day":             "write_behind",
	} {
		t.Run(testutil.CaseName(limit), func(t *testing.T) {
			inBubble(t, nil, func(b *bubble) {
				b.withRedis()
				g := b.start(routeWithLimits("{" + limit + "}"))

				g.get("/first")
				g.get("/second")

				g.expectLog(`"path":"/second"`, `"limit_source":"`+wantSource+`"`)
			})
		})
	}
}

// takeASecond is an upstream that needs a second for each request.
func takeASecond(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) }

// Whichever limit refuses a flood, the small limits beside it must not be charged and refunded for each request.
func TestRefusedFloodCostsFewScripts(t *testing.T) {
	t.Parallel()

	const (
		requests = 1000
		plenty   = "{rate: 100, per: hour}, {quota: 1000, per: month}, "
	)

	for limit, maxScripts := range map[string]int{
		"{rate: 1, per: day}":  10,
		"{quota: 1, per: day}": 10,
		// The flood lasts 100 ms. Every 15 ms, a request takes two tries for a permit, two charges and two refunds.
		"{concurrency: 1}": 7 * 6,
	} {
		t.Run(testutil.CaseName(limit), func(t *testing.T) {
			inBubble(t, takeASecond, func(b *bubble) {
				redis := b.withRedis()
				g := b.start(routeWithLimits(plenty + limit))
				_, first := g.dial(get + "\r\n")

				before := redis.Scripts()
				for range requests {
					if got := g.get("/a"); got != http.StatusTooManyRequests {
						b.Fatalf("got %d, want 429", got)
					}
					time.Sleep(100 * time.Microsecond)
				}

				if got := redis.Scripts() - before; got > maxScripts {
					b.Errorf("%d refused requests cost %d scripts, want at most %d", requests, got, maxScripts)
				}
				g.readResponse(first, http.StatusOK)
			})
		})
	}
}

// By the time that the request has waited for its rate, the permit is free.
func TestFullConcurrencyLimitDoesNotRejectBeforeAQueue(t *testing.T) {
	t.Parallel()

	inBubble(t, takeASecond, func(b *bubble) {
		b.withRedis()
		g := b.start(routeWithLimits(`{key_by: global, concurrency: 1},
  {key_by: "header:X-Team", rate: 30, per: minute, burst: 1, wait_ms: 5000}`))
		_, first := g.dial(get + "X-Team: ann\r\n\r\n")

		if got := g.get("/a", "X-Team", "bob"); got != http.StatusTooManyRequests {
			b.Errorf("Bob got %d, want 429", got)
		}
		if got := g.get("/a", "X-Team", "ann"); got != http.StatusOK {
			b.Errorf("Ann got %d, want 200", got)
		}
		g.readResponse(first, http.StatusOK)
	})
}

func TestFullShadowConcurrencyLimitRejectsNothing(t *testing.T) {
	t.Parallel()

	inBubble(t, takeASecond, func(b *bubble) {
		b.withRedis()
		g := b.start(routeWithLimits("{rps: 10}, {concurrency: 1, shadow: true}"))

		var responses []*bufio.Reader
		for range 3 {
			_, response := g.dial(get + "\r\n")
			responses = append(responses, response)
			time.Sleep(5 * time.Millisecond)
		}
		for _, response := range responses {
			g.readResponse(response, http.StatusOK)
		}
	})
}
