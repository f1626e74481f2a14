package virtual

import (
	"io"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A request that never reaches the upstream is free. Here, the upstream dies while it works on the request, and only
// the second attempt gets no connection.
func TestQuotaIsChargedIfAnEarlierAttemptWasSent(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name  string
		retry string
		paths []string
	}{
		{"a retry", `{attempts: 1}`, []string{"/crash"}},
		// /first succeeds, and leaves a connection open. If that one breaks, a GET is sent again even without retries.
		{"a request on a reused connection is sent again", `{attempts: 0}`, []string{"/first", "/crash"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var port io.Closer // of the upstream
			upstream := func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/crash" {
					_ = port.Close() // so the second attempt cannot connect
					panic(http.ErrAbortHandler)
				}
			}
			inBubble(t, upstream, func(b *bubble) {
				port = b.upstream
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: calls, key_by: global, quota: 100, per: day}
    retry: ` + test.retry)

				for _, path := range test.paths {
					node.get(path)
				}

				// The log has the error of the last attempt, and yet each request is charged.
				node.expectLog(`"status":502`, "connect_failed")
				node.expectUsed("calls", everybody, len(test.paths))
			})
		})
	}
}

// All requests fail, some at an upstream that hangs, and the others while they wait in the gateway. How many reach the
// upstream does not matter, as long as there are both kinds.
func TestQuotaChargesOnlyTheTimeoutsThatReachedTheUpstream(t *testing.T) {
	t.Parallel()
	const requests = 10
	for name, setting := range map[string]string{
		"waiting for a cache lock": `cache: {ttl_s: 60}`,
		"waiting for a connection": `connections: {max: 1, wait_ms: 10}`,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, hang, func(b *bubble) {
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: calls, key_by: global, quota: 100, per: day}
    timeout_ms: 1000
    ` + setting)

				var clients sync.WaitGroup
				for range requests {
					clients.Go(func() { node.get("/a") })
					time.Sleep(time.Millisecond)
				}
				clients.Wait()

				sent := int(b.received.Load())
				if sent == 0 || sent == requests {
					b.Fatalf("%d of %d requests were sent, want some", sent, requests)
				}
				node.expectUsed("calls", everybody, sent)
			})
		})
	}
}

// The request does not reach the upstream, but its client is served.
func TestQuotaChargesStaleResponse(t *testing.T) {
	t.Parallel()
	upstream := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=1, stale-if-error=600")
		w.Header().Set("Connection", "close") // no open connection outlives the upstream's port
	}
	inBubble(t, upstream, func(b *bubble) {
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: calls, key_by: global, quota: 100, per: day}
    cache: {ttl_s: 1}
`)
		// The first response is stored. The upstream then stops, and the response becomes stale.
		node.get("/a")
		b.must(b.upstream.Close())
		time.Sleep(time.Minute)

		node.get("/a")

		node.expectLog(`"cache":"stale"`)
		node.expectUsed("calls", everybody, 2) // the first response, and the stale one
	})
}

// That holds whether the node reports usage to Redis later (write-behind) or with each request (strict). The long
// timeout_ms plays no part.
func TestQuotaBillsNothingThatARateRejects(t *testing.T) {
	t.Parallel()
	for name, quota := range map[string]string{
		"write-behind": `{name: calls, key_by: "header:X-Team", quota: 1000000, per: month, strict: false}`,
		"strict":       `{name: calls, key_by: "header:X-Team", quota: 1000000, per: month}`,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				redis := b.startRedis()
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit:
      - ` + quota + `
      - {name: shared, key_by: global, rate: 5, per: hour}
`)

				// Five requests use up the rate, and the sixth shows that to the node.
				for range 6 {
					node.get("/a", "X-Team", "ann")
				}

				// The node rejects without Redis for a second, and these requests take no virtual time.
				before := redis.Scripts()
				for range 30 {
					node.get("/a", "X-Team", "ann")
				}

				if got := redis.Scripts() - before; got != 0 {
					b.Errorf("the rejected requests have cost %d scripts, want none", got)
				}
				node.expectUsed("calls", "ann", 5) // of 36 requests
			})
		})
	}
}

// The second node learns only from Redis that the quota is used up, when it also checks the rate. The long
// timeout_ms plays no part.
func TestRateIsNotChargedForWhatAQuotaRejects(t *testing.T) {
	t.Parallel()
	for name, rate := range map[string]string{
		"strict": `{name: shared, key_by: global, rate: 10, per: hour}`,
		"leased": `{name: shared, key_by: global, rate: 10, per: hour, strict: false}`,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				b.startRedis()
				config := `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit:
      - {name: calls, key_by: "header:X-Team", quota: 2, per: month}
      - ` + rate
				nodes := []*gateway{b.start(config), b.start(config)}

				// Ann sends far more than her quota to each node. That takes 4.5 s, and a node remembers a used-up
				// quota for only a second, so each asks Redis several times.
				for _, node := range nodes {
					for range 15 {
						node.get("/a", "X-Team", "ann")
						time.Sleep(300 * time.Millisecond)
					}
				}

				// Ten other teams send one request each. Only 8 pass, or fewer if Ann's rejections were charged.
				for team := range 10 {
					nodes[team%2].get("/a", "X-Team", strconv.Itoa(team))
				}

				b.expectReceived(2 + 8) // Ann's quota, and what that has left of the rate
			})
		})
	}
}

// Otherwise, a caller without quota could make everybody else wait, or fill the queue.
func TestUsedUpQuotaKeepsNoReservationInTheQueueOfARate(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		redis := b.startRedis()
		const config = `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit:
      - {name: calls, key_by: "header:X-Team", quota: 1, per: month}
      - {name: shared, key_by: global, rate: 1, per: minute, burst: 1, wait_ms: 90000} # one request can wait
`
		informed := b.start(config)
		uninformed := b.start(config)

		// Ann uses up her quota and the burst on one node.
		start := time.Now()
		informed.get("/a", "X-Team", "ann")
		time.Sleep(2 * time.Second) // longer than the second for which a node trusts that a quota is used up

		// Both nodes reject her at once. Each is asked twice: the second time, both know of the quota.
		for _, node := range []*gateway{informed, uninformed, informed, uninformed} {
			if got := node.get("/a", "X-Team", "ann"); got != http.StatusTooManyRequests {
				b.Errorf("Ann got status %d, want 429", got)
			}
			node.expectLog("quota-exceeded")
		}
		if waited := time.Since(start) - 2*time.Second; waited != 0 {
			b.Errorf("Ann has waited for %s, want no wait", waited)
		}

		// The node that did not know has asked for both limits in one script, so there was nothing to refund.
		if refunded, _ := redis.Get("rate:test:{name%3Ashared:}:refunded"); refunded != "" {
			b.Errorf("the rate has refunds of %q seconds, want none", refunded)
		}

		// So Bob gets the very next token.
		status := informed.get("/a", "X-Team", "bob")
		if waited := time.Since(start).Round(time.Second); status != http.StatusOK || waited != time.Minute {
			b.Errorf("Bob got %d after %s, want 200 after a minute", status, waited)
		}
	})
}

func TestLeavingTheQueueRefundsTheRateAndTheQuotaOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		b.startRedis()
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit:
      - {name: calls, key_by: "header:X-Team", quota: 100, per: month}
      - {name: shared, key_by: global, rate: 1, per: minute, burst: 1, wait_ms: 300000}
`)
		start := time.Now()
		node.get("/a", "X-Team", "ann") // takes the burst

		// Two requests wait for the next two tokens, and the second one leaves.
		const request = "GET /a HTTP/1.1\r\nHost: a\r\nX-Team: ann\r\n\r\n"
		_, staying := node.dial(request)
		leaving, _ := node.dial(request)
		b.must(leaving.Close())
		node.expectResponse(staying, http.StatusOK)

		// That took a minute. The next request gets the token of the one that left, after one minute more. Without a
		// refund it would wait for two, and after a double refund not at all.
		node.get("/a", "X-Team", "ann")
		if took := time.Since(start).Round(time.Second); took != 2*time.Minute {
			b.Errorf("the requests took %s, want two minutes", took)
		}
		node.expectUsed("calls", "ann", 3) // those that were served
	})
}

// After the first request, the node decides about a quota with write-behind alone. The strict rate always needs
// Redis, and the one limit_source in the log must say so. The long timeout_ms plays no part.
func TestLogSaysThatRedisWasCalledForARateBesideAQuota(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		b.startRedis()
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit:
      - {name: calls, key_by: "header:X-Team", quota: 1000000, per: month, strict: false}
      - {name: shared, key_by: global, rps: 100, strict: true}
`)

		node.get("/first", "X-Team", "ann")
		node.get("/second", "X-Team", "ann")

		node.expectLog(`"path":"/second"`, `"limit_source":"redis"`)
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

// Once the usage of a month is final, somebody has written invoices from it, and it must not change any more.
func TestStreamThatOutlastsTheExportIsBilledInTheNextPeriod(t *testing.T) {
	t.Parallel()
	const (
		streamTime = 20 * time.Second
		firstEvent = "data: {}\n\n"
		lastEvent  = `data: {"usage": {"total_tokens": 700}}` + "\n\n"
	)
	stream := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Cost", "700")
		nodetest.SendEvent(w, firstEvent)
		time.Sleep(streamTime)
		nodetest.SendEvent(w, lastEvent)
	}

	tests := []struct {
		costFrom  string
		wantTotal int
	}{
		{"bytes", len(firstEvent + lastEvent)}, // of the response body
		{"ms", int(streamTime.Milliseconds())}, // the duration of the response
		{"header:X-Cost", 700},
		{"json:usage.total_tokens", 700},
		{"llm_tokens", 700},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.costFrom), func(t *testing.T) {
			inBubble(t, stream, func(b *bubble) {
				redis := b.startRedis()
				endOfJanuary := time.Date(2027, 1, 31, 23, 59, 55, 0, time.UTC)
				redis.StepClock(endOfJanuary.Sub(redis.Now()))
				node := b.start(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit: {name: calls, key_by: global, quota: unlimited, per: month, cost: 10,
                 cost_from: "` + test.costFrom + `"}
`)
				// As a real node does when it loads a quota, begin to watch for lost usage.
				node.limits.Retain(node.pipeline.Snapshot().Limits)

				// The stream begins in January. Until its real cost is known, it counts as the configured 10.
				_, r := node.dial("POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
				go io.Copy(io.Discard, r)

				// Halfway through it, the clock jumps far enough for January to be final, which takes an hour.
				time.Sleep(streamTime / 2)
				redis.StepClock(2 * time.Hour)
				time.Sleep(2 * time.Second) // the node syncs with Redis once a second
				exported, isFinal := node.billed("2027-01")
				if !isFinal {
					b.Error("January is not final")
				}

				// The stream ends, and its real cost is known.
				time.Sleep(streamTime)
				january, _ := node.billed("2027-01")
				february, _ := node.billed("2027-02")
				if january != exported {
					b.Errorf("January has changed from %d to %d after the export", exported, january)
				}
				if january+february != test.wantTotal {
					b.Errorf("billed %d and %d, want %d in total", january, february, test.wantTotal)
				}
			})
		})
	}
}

// A node that stops must bill its open streams, whether their client is still there or not.
func TestDrainSettlesAndLogsEveryStream(t *testing.T) {
	t.Parallel()
	const earlierCost = 50_000
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/earlier" {
			nodetest.SendEvent(w, `data: {"usage": {"total_tokens": 50000}}`+"\n\n")
			return
		}

		// The stream has an event each second, and reports its cost after 30 s.
		for range 30 {
			nodetest.SendEvent(w, `data: {"choices": [{"delta": {"content": "a"}}]}`+"\n\n")
			time.Sleep(time.Second)
		}
		nodetest.SendEvent(w, `data: {"usage": {"total_tokens": 300}}`+"\n\n")
	}

	tests := []struct {
		name         string
		costFrom     string
		drainTimeout time.Duration
		wantCost     int
	}{
		{name: "the stream ends in time", costFrom: "llm_tokens", drainTimeout: time.Minute, wantCost: 300},
		{
			name:         "an aborted stream gets an estimate",
			costFrom:     "llm_tokens",
			drainTimeout: 10 * time.Second,
			wantCost:     10 + 11, // the configured cost, and a token for each event in 10.5 s
		},
		{
			name:         "without an estimate, the configured cost stays",
			costFrom:     "json:usage.total_tokens",
			drainTimeout: 10 * time.Second,
			wantCost:     10,
		},
	}
	for _, test := range tests {
		for _, client := range []string{"stays", "leaves"} {
			t.Run(test.name+", the client "+client, func(t *testing.T) {
				inBubble(t, upstream, func(b *bubble) {
					node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 1000000, per: day, cost: 10, cost_from: "` + test.costFrom + `"}
`)
					node.send("POST", "/earlier", "") // its high cost must not affect the stream's

					conn, r := node.dial("POST /stream HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
					go io.Copy(io.Discard, r)
					time.Sleep(time.Second / 2)
					if client == "leaves" {
						b.must(conn.Close())
					}

					// The drain begins 0.5 s into the stream, and aborts it after the timeout.
					node.drain(test.drainTimeout)

					node.expectLog(`"path":"/stream"`)
					node.expectUsed("tokens", everybody, earlierCost+test.wantCost)
				})
			})
		}
	}
}
