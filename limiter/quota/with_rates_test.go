package quota

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// nodeWithRates is a node that enforces both rates and quotas.
type nodeWithRates struct {
	*Set

	rates *limiter.Limiter
}

// startNodeWithRates returns a node that takes itself to be the only one.
func startNodeWithRates(t *testing.T, redis *fakeredis.Server) nodeWithRates {
	t.Helper()
	rates := limiter.New(limiter.Options{Redis: redis.Connect("")})
	t.Cleanup(rates.Close)

	client, health := rates.Redis()
	quotas := New(Options{Redis: client, Health: health, Cluster: rates.Cluster, Now: time.Now, Metrics: rates})
	t.Cleanup(quotas.Close)

	synctest.Wait() // the connections are ready
	return nodeWithRates{Set: quotas, rates: rates}
}

// send checks a request whose rate and quotas must share a call.
func (n nodeWithRates) send(t *testing.T, rate limiter.Bucket, quotas ...limiter.Bucket) limiter.Decision {
	t.Helper()
	var reserved []limiter.Reservation

	pending := n.rates.Start(t.Context(), []limiter.Bucket{rate})
	decision, hasQuotas := n.CheckWithRates(t.Context(), pending, quotas, &reserved)
	if !hasQuotas {
		t.Fatalf("the quotas were not checked with the rate: %+v", decision)
	}

	if !decision.Allowed && len(reserved) > 0 {
		t.Errorf("a rejected request has the reservations %+v", reserved)
	}
	return decision
}

// expectUsed checks what Redis has charged for a rate and a quota.
func (n nodeWithRates) expectUsed(t *testing.T, rate, quota limiter.Bucket, want int) {
	t.Helper()
	if got, err := n.rates.State(rate); err != nil || got.Used != want {
		t.Errorf("the rate has %d used tokens and the error %v, want %d", got.Used, err, want)
	}
	if got, err := n.State(quota); err != nil || got.Used != want {
		t.Errorf("the quota has %d used tokens and the error %v, want %d", got.Used, err, want)
	}
}

// rateAndQuota returns ann's strict buckets of these sizes. No token is refilled during a test.
func rateAndQuota(burst, tokens int) (rate, quota limiter.Bucket) {
	rate = limiter.Bucket{Key: "ann", Limit: &limiter.Limit{
		ID:       "r",
		Scope:    limiter.ScopeUser,
		Rate:     1,
		Period:   24 * time.Hour,
		Capacity: burst,
		Strict:   true,
	}}
	quota = limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{Capacity: tokens, Strict: true})}
	return rate, quota
}

// The second node has never seen the caller, so only Redis can reject its request. The one script must leave nothing to
// refund, because until then the charge would be on the bill, or missing from a rate.
func TestOneScriptChargesARateAndAQuotaOrNeither(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		burst, tokens int
		wantLimit     string
	}{
		{name: "the rate rejects", burst: 2, tokens: 10, wantLimit: "r"},
		{name: "the quota rejects", burst: 10, tokens: 2, wantLimit: "q"},
		{name: "both reject", burst: 2, tokens: 2, wantLimit: "r"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				first := startNodeWithRates(t, redis)
				second := startNodeWithRates(t, redis)
				rate, quota := rateAndQuota(test.burst, test.tokens)
				before := redis.Scripts()

				first.send(t, rate, quota)
				admitted := first.send(t, rate, quota)
				rejected := second.send(t, rate, quota)
				synctest.Wait() // for any refund

				if !admitted.Allowed || admitted.Remaining != 0 || admitted.Source != limiter.SourceRedis {
					t.Errorf("the second request: got %+v, want that Redis admits it and has nothing left", admitted)
				}
				if rejected.Allowed || rejected.Limit.ID != test.wantLimit || rejected.RetryAfter <= 0 {
					t.Errorf("the third request: got %+v, want a rejection by %s", rejected, test.wantLimit)
				}
				if got := redis.Scripts() - before; got != 3 {
					t.Errorf("three requests have cost %d scripts, want 3", got)
				}
				second.expectUsed(t, rate, quota, 2)
			})
		})
	}
}

func TestShadowLimitsAreReportedFromOneScript(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		rate, quota := rateAndQuota(1, 1)
		rate.Limit.Shadow = true
		quota.Limit.Shadow = true
		startNodeWithRates(t, redis).send(t, rate, quota)

		got := startNodeWithRates(t, redis).send(t, rate, quota)

		if !got.Allowed || len(got.Shadows) != 2 {
			t.Errorf("got %+v, want an admission that both limits would have rejected", got)
		}
	})
}

// A request that its quota admits without a call must not be billed before Redis has decided about its rate.
func TestQuotaThatNeedsNoCallIsLeftToTheCaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startNodeWithRates(t, fakeredis.New(t))
		rate, _ := rateAndQuota(10, 1)
		node.send(t, rate, largeQuota()) // the reply allows write-behind

		pending := node.rates.Start(t.Context(), []limiter.Bucket{rate})
		got, hasQuotas := node.CheckWithRates(t.Context(), pending, []limiter.Bucket{largeQuota()}, nil)

		if !got.Allowed || hasQuotas {
			t.Errorf("got %+v and hasQuotas %t, want only the rate's admission", got, hasQuotas)
		}
		if state, err := node.State(largeQuota()); err != nil || state.Used != 1 {
			t.Errorf("got %d used tokens and the error %v, want only the first request", state.Used, err)
		}
	})
}

// Redis runs the script and grants the request, but the node does not learn that in time, and decides alone. Afterwards
// the bill must be exact. The rate counts a failed call as executed, but never twice.
func TestBillStaysExactIfACallWithRatesGetsNoReply(t *testing.T) {
	t.Parallel()
	faults := map[string]fakeredis.Fault{
		"late":   fakeredis.Delay(80 * time.Millisecond), // a request waits for 50 ms
		"lost":   fakeredis.Lose,
		"failed": fakeredis.FailScripts,
	}
	tests := []struct {
		name                string
		rateDown, quotaDown string // on_redis_down
		wantAllowed         bool
		wantBilled          int
	}{
		{name: "both admit", wantAllowed: true, wantBilled: 1},
		{name: "the rate rejects", rateDown: limiter.DownClosed, wantBilled: 0},
		{name: "the quota rejects", quotaDown: limiter.DownClosed, wantBilled: 0},
	}
	for faultName, fault := range faults {
		for _, test := range tests {
			t.Run(faultName+"/"+test.name, func(t *testing.T) {
				fakeredis.WithFaults(t, func(t *testing.T) {
					redis := fakeredis.New(t)
					node := startNodeWithRates(t, redis)
					rate, quota := rateAndQuota(10, 10)
					rate.Limit.OnRedisDown = test.rateDown
					quota.Limit.OnRedisDown = test.quotaDown

					redis.Replies(fault)
					got := node.send(t, rate, quota)
					redis.Replies(nil)
					synctest.Sleep(5 * time.Second) // for the rollback and the syncs

					if got.Allowed != test.wantAllowed || !got.Source.Fallback() || got.Limit == nil {
						t.Errorf("got %+v, want a local decision with Allowed %t", got, test.wantAllowed)
					}
					if billed := usedInRedis(t, redis, quota); billed != test.wantBilled {
						t.Errorf("%d tokens are billed, want %d", billed, test.wantBilled)
					}
					state, err := node.rates.State(rate)
					if err != nil || state.Used > 1 || state.Used < test.wantBilled {
						t.Errorf("the rate has %d used tokens and the error %v, want at least %d and at most 1",
							state.Used, err, test.wantBilled)
					}
				})
			})
		}
	}
}
