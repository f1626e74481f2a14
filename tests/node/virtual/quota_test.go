package virtual

import (
	"io"
	"math"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

func routeWithQuota(keys string) string {
	return `routes: [{path: "/*", upstream: "${UPSTREAM}", ` +
		`rate_limit: {name: quota, key_by: global, quota: 100, per: day}, ` + keys + `}]`
}

func (g *gateway) expectQuotaUsed(want int) {
	g.Helper()
	if got := g.used("quota", ""); got != want {
		g.Errorf("used %d of the quota, want %d", got, want)
	}
}

// The upstream dies while it works on a request, so the next attempt gets no connection.
func TestQuotaIsChargedIfAnEarlierAttemptWasSent(t *testing.T) {
	t.Parallel()
	f := func(keys string, paths ...string) {
		t.Helper()
		var current *bubble
		inBubble(t, func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/crash" {
				_ = current.upstream.Close()
				panic(http.ErrAbortHandler)
			}
		}, func(b *bubble) {
			current = b
			g := b.start(routeWithQuota(keys))
			for _, path := range paths {
				g.get(path)
			}

			g.expectLog(`"status":502`, "connect_failed")
			g.expectQuotaUsed(len(paths))
		})
	}
	f("retry: {attempts: 1}", "/crash")
	f("retry: {attempts: 0}", "/first", "/crash") // a request on a reused connection is sent again without a retry
}

func TestQuotaOfParallelRequestsThatTimeOut(t *testing.T) {
	t.Parallel()
	const requests = 10
	for _, keys := range []string{"cache: {ttl_s: 60}", "connections: {max: 1, wait_ms: 10}"} {
		inBubble(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, func(b *bubble) {
			g := b.start(routeWithQuota("timeout_ms: 1000, " + keys))
			var clients sync.WaitGroup
			for range requests {
				clients.Go(func() { g.get("/a") })
				time.Sleep(time.Millisecond)
			}
			clients.Wait()

			sent := int(b.received.Load())
			if sent == 0 || sent == requests {
				b.Fatalf("%s: %d of %d requests were sent, want some", keys, sent, requests)
			}
			g.expectQuotaUsed(sent)
		})
	}
}

func TestQuotaChargesStaleResponse(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=1, stale-if-error=600")
		w.Header().Set("Connection", "close")
	}, func(b *bubble) {
		g := b.start(routeWithQuota("cache: {ttl_s: 1}"))
		g.get("/a")
		b.must(b.upstream.Close())
		time.Sleep(time.Minute)

		g.get("/a")
		g.expectLog(`"cache":"stale"`)
		g.expectQuotaUsed(2)
	})
}

// routeWithSharedRate returns a route with a rate for all callers, and a quota for each value of X-Team.
func routeWithSharedRate(rate, quota string) string {
	return `routes: [{path: "/*", upstream: "${UPSTREAM}", timeout_ms: 600000, rate_limit: [
  {name: calls, key_by: "header:X-Team", per: month, ` + quota + `},
  {name: shared, key_by: global, ` + rate + `}]}]`
}

func TestQuotaBillsNothingThatARateRejects(t *testing.T) {
	t.Parallel()
	for _, quota := range []string{"quota: 1000000", "quota: 1000000, strict: true"} {
		inBubble(t, nil, func(b *bubble) {
			redis := b.withRedis()
			g := b.start(routeWithSharedRate("rate: 5, per: hour", quota))
			for range 6 {
				g.get("/a", "X-Team", "ann")
			}

			before := redis.Scripts()
			for range 30 {
				g.get("/a", "X-Team", "ann")
			}
			scripts := redis.Scripts() - before

			if used := g.used("calls", "ann"); used != 5 || scripts != 0 {
				b.Errorf("%s: billed %d, and rejected requests cost %d scripts; want 5 and 0", quota, used, scripts)
			}
		})
	}
}

// The second node learns only from Redis that the quota is used up, after it has checked the rate.
func TestRateIsNotChargedForWhatAQuotaRejects(t *testing.T) {
	t.Parallel()
	for _, rate := range []string{"rate: 10, per: hour", "rate: 10, per: hour, strict: false"} {
		inBubble(t, nil, func(b *bubble) {
			b.withRedis()
			nodes := []*gateway{
				b.start(routeWithSharedRate(rate, "quota: 2")),
				b.start(routeWithSharedRate(rate, "quota: 2")),
			}

			for _, g := range nodes {
				for range 15 {
					g.get("/a", "X-Team", "ann")
					time.Sleep(300 * time.Millisecond)
				}
			}
			for i := range 10 {
				nodes[i%2].get("/a", "X-Team", strconv.Itoa(i))
			}

			if got := b.received.Load(); got != 10 {
				b.Errorf("%s: served %d requests, want Ann's 2 and the 8 that the rate has left", rate, got)
			}
		})
	}
}

func TestUsedUpQuotaTakesNoPlaceInTheQueueOfARate(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		redis := b.withRedis()
		config := routeWithSharedRate("rate: 1, per: minute, burst: 1, wait_ms: 90000", "quota: 1")
		informed := b.start(config)
		uninformed := b.start(config)
		start := time.Now()
		informed.get("/a", "X-Team", "ann") // uses up her quota, and the burst
		time.Sleep(2 * time.Second)         // the deny cache has expired

		// The queue has room for one request.
		for _, g := range []*gateway{informed, uninformed, informed, uninformed} {
			if got := g.get("/a", "X-Team", "ann"); got != http.StatusTooManyRequests {
				b.Errorf("got %d, want 429", got)
			}
			g.expectLog("quota-exceeded")
		}
		if waited := time.Since(start); waited != 2*time.Second {
			b.Errorf("Ann has waited for %s, want no wait", waited-2*time.Second)
		}

		// Only the node that did not know has touched the rate, and only once.
		refunded, _ := redis.Get("rate:test:{name%3Ashared:}:refunded")
		if seconds, _ := strconv.ParseFloat(refunded, 64); math.Round(seconds) != 60 {
			b.Errorf("the rate has refunds of %q seconds, want one token of 60", refunded)
		}

		status := informed.get("/a", "X-Team", "bob")
		if waited := time.Since(start).Round(time.Second); status != http.StatusOK || waited != time.Minute {
			b.Errorf("Bob got %d after %s, want 200 after a minute", status, waited)
		}
	})
}

func TestLeavingTheQueueRefundsTheRateAndTheQuotaOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		b.withRedis()
		g := b.start(routeWithSharedRate("rate: 1, per: minute, burst: 1, wait_ms: 300000", "quota: 100"))
		start := time.Now()
		g.get("/a", "X-Team", "ann")

		const request = "GET /a HTTP/1.1\r\nHost: a\r\nX-Team: ann\r\n\r\n"
		_, staying := g.dial(request)
		leaving, _ := g.dial(request)
		b.must(leaving.Close())
		g.readResponse(staying, http.StatusOK)
		g.get("/a", "X-Team", "ann")

		took := time.Since(start).Round(time.Second)
		if used := g.used("calls", "ann"); used != 3 || took != 2*time.Minute {
			b.Errorf("billed %d, and the requests took %s; want 3 in two minutes", used, took)
		}
	})
}

func TestLogSaysThatRedisWasCalledForARateBesideAQuota(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		b.withRedis()
		g := b.start(routeWithSharedRate("rps: 100, strict: true", "quota: 1000000"))

		g.get("/first", "X-Team", "ann")
		g.get("/second", "X-Team", "ann")

		g.expectLog(`"path":"/second"`, `"limit_source":"redis"`)
	})
}

// billed returns what the only caller of the quota "calls" has used in a period, and whether that is final.
func (g *gateway) billed(period string) (used int, isFinal bool) {
	g.Helper()
	query := limits.UsageQuery{Limit: "calls", Period: period, Top: 1}
	usage, err := g.limits.ListUsage(g.Context(), g.pipeline.Snapshot().Limits, query)
	g.must(err)

	for _, caller := range usage.Callers {
		used += caller.Used
	}
	return used, !usage.Provisional
}

func TestStreamThatOutlastsTheExportIsBilledInTheNextPeriod(t *testing.T) {
	t.Parallel()
	const (
		streamTime = 20 * time.Second
		firstEvent = "data: {}\n\n"
		lastEvent  = `data: {"usage": {"total_tokens": 700}}` + "\n\n"
	)
	stream := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Cost", "700")
		sendEvent(w, firstEvent)
		time.Sleep(streamTime)
		sendEvent(w, lastEvent)
	}

	f := func(costFrom string, want int) {
		t.Helper()
		inBubble(t, stream, func(b *bubble) {
			redis := b.withRedis()
			redis.StepClock(time.Date(2027, 1, 31, 23, 59, 55, 0, time.UTC).Sub(redis.Now()))
			g := b.start(`routes: [{path: /a, upstream: "${UPSTREAM}", ` +
				`rate_limit: {name: calls, key_by: global, quota: unlimited, per: month, cost: 10, ` +
				`cost_from: "` + costFrom + `"}}]`)
			g.limits.Retain(g.pipeline.Snapshot().Limits)

			_, r := g.dial("POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
			go io.Copy(io.Discard, r)

			time.Sleep(streamTime / 2)
			redis.StepClock(2 * time.Hour)
			time.Sleep(2 * time.Second)
			exported, isFinal := g.billed("2027-01")

			time.Sleep(streamTime)
			january, _ := g.billed("2027-01")
			february, _ := g.billed("2027-02")
			if !isFinal || january != exported || january+february != want {
				b.Errorf("%s: exported %d (final: %v), and then billed %d and %d, want %d in total",
					costFrom, exported, isFinal, january, february, want)
			}
		})
	}

	f("bytes", len(firstEvent+lastEvent))
	f("ms", int(streamTime.Milliseconds()))
	f("header:X-Cost", 700)
	f("json:usage.total_tokens", 700)
	f("llm_tokens", 700)
}

// A stream of 30 events is read to its end, also without its client. The request before it has cost 50,000.
func TestDrainSettlesAndLogsEveryStream(t *testing.T) {
	t.Parallel()
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/expensive" {
			sendEvent(w, `data: {"usage": {"total_tokens": 50000}}`+"\n\n")
			return
		}

		for range 30 {
			sendEvent(w, `data: {"choices": [{"delta": {"content": "a"}}]}`+"\n\n")
			time.Sleep(time.Second)
		}
		sendEvent(w, `data: {"usage": {"total_tokens": 300}}`+"\n\n")
	}

	f := func(costFrom string, drainTime time.Duration, want int) {
		t.Helper()
		for _, hasClientLeft := range []bool{false, true} {
			inBubble(t, upstream, func(b *bubble) {
				g := b.start(`routes: [{path: "/*", upstream: "${UPSTREAM}", ` +
					`rate_limit: {name: quota, key_by: global, quota: 1000000, per: day, cost: 10, ` +
					`cost_from: "` + costFrom + `"}}]`)
				g.send("POST", "/expensive", "")

				conn, r := g.dial("POST /stream HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
				go io.Copy(io.Discard, r)
				time.Sleep(time.Second / 2)
				if hasClientLeft {
					b.must(conn.Close())
				}

				g.drain(drainTime)
				g.expectLog(`"path":"/stream"`)
				g.expectQuotaUsed(50_000 + want)
			})
		}
	}

	f("llm_tokens", time.Minute, 300)
	f("llm_tokens", 10*time.Second, 21) // the cost, and a token for each event
	f("json:usage.total_tokens", 10*time.Second, 10)
}
