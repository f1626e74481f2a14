package semaphore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// Requests start in order of arrival, no permit is idle, and the limit is never exceeded.
func TestQueueUsesAllPermitsInOrderOfArrival(t *testing.T) {
	t.Parallel()
	f := func(name string, startNodes func(t *testing.T) []*Set) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				service := newService(t, limiter.Limit{Capacity: 4, Wait: time.Minute}, startNodes(t)...)

				took := service.serveRequestsOf100ms(100)

				service.expectStarted(100)
				service.expectMostAtOnce(4)
				if want := 100 / 4 * 100 * time.Millisecond; took < want || took > want+10*time.Millisecond {
					t.Errorf("the requests took %s, want %s or up to 10 ms more", took, want)
				}
				if !slices.IsSorted(service.started) {
					t.Errorf("the requests have started in the order %v", service.started)
				}
			})
		})
	}

	f("three nodes", func(t *testing.T) []*Set { return startThreeNodes(t, fakeredis.New(t)) })
	f("one node without Redis", func(t *testing.T) []*Set { return []*Set{startNodeWith(t, limiter.Options{})} })
}

// If the Redis user may not subscribe or messages are lost, permits are still handed over once a second.
func TestQueueMovesWithoutMessages(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		redis.Replies(func(reply []byte) (transmitted []byte, open bool) {
			return reply, !bytes.Contains(reply, []byte("message")) // each message breaks the subscription
		})
		service := newService(t, limiter.Limit{Capacity: 4, Wait: time.Minute}, startThreeNodes(t, redis)...)

		took := service.serveRequestsOf100ms(40)

		service.expectStarted(40)
		if service.mostAtOnce > 4 {
			t.Errorf("%d requests were in progress at once, want at most 4", service.mostAtOnce)
		}
		if took > 12*time.Second { // ten rounds of 4 requests, each of which lasts for up to 1.1 s
			t.Errorf("the requests took %s, want at most 12s", took)
		}
	})
}

func TestCanceledAndTimedOutRequestsLeaveTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := startThreeNodes(t, fakeredis.New(t))
		service := newService(t, limiter.Limit{Capacity: 1, Wait: 5 * time.Second}, nodes...)
		service.send(0, 2*time.Second)
		synctest.Wait()

		// Behind request 0 are 30 whose clients will leave, then request 31, and then 32.
		leavingCtx, leave := context.WithCancel(t.Context())
		for i := range 30 {
			service.sendWithContext(leavingCtx, i, time.Hour)
		}
		wait(time.Millisecond)
		service.send(31, 10*time.Second)
		wait(time.Millisecond)
		service.send(32, time.Second)
		synctest.Wait()

		leave()
		start := time.Now()
		service.requests.Wait()

		// Request 31 follows 0 at once, and keeps the permit for longer than 32 may wait.
		if want := []int{0, 31}; !slices.Equal(service.started, want) {
			t.Errorf("the requests %v have started, want %v", service.started, want)
		}
		if took := time.Since(start); took > 12100*time.Millisecond {
			t.Errorf("they took %s, want 2 s + 10 s", took)
		}
		if err := service.rejected[len(service.rejected)-1]; !errors.Is(err, limiter.ErrTooLong) {
			t.Errorf("the last request got %v, want %v", err, limiter.ErrTooLong)
		}
	})
}

// Permits granted to the queued requests of a killed node soon go to other requests.
func TestQueuedRequestsOfKilledNodeExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		killed := startKilledNode(t, redis)
		service := newService(t, limiter.Limit{Capacity: 2, Wait: time.Minute}, startNode(t, redis))
		service.send(0, time.Second)
		service.send(1, time.Second)
		synctest.Wait()

		// A request of the live node is behind 50 of the killed one. It does not wait for each of them to expire.
		for range 50 {
			acquire(t.Context(), killed, service.bucket)
		}
		start := time.Now()
		service.send(2, time.Second)
		service.requests.Wait()
		if took := time.Since(start); took > 6*time.Second {
			t.Errorf("the last request has ended after %s, want at most 5 s of waiting and its own second", took)
		}

		// In the end, nothing of the queue stays in Redis.
		wait(permitTTL)
		redis.SetTime(redis.Now())
		redis.FastForward(permitTTL) // expires keys
		isProbe := func(key string) bool { return strings.HasPrefix(key, "rate:test:probes") }
		if keys := slices.DeleteFunc(redis.Keys(), isProbe); len(keys) > 0 {
			t.Errorf("Redis still has %v", keys)
		}
	})
}

// The queue soon moves again if a killed node held all permits. Requests on a live node keep theirs until they end.
func TestPermitsOfKilledNodeDoNotStopTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		killed := startKilledNode(t, redis)
		liveNodes := []*Set{startNode(t, redis), startNode(t, redis)}
		service := newService(t, limiter.Limit{Capacity: 1, Wait: time.Minute}, liveNodes...)
		acquire(t.Context(), killed, service.bucket)

		start := time.Now()
		service.send(0, 20*time.Second)
		service.send(1, 20*time.Second)
		service.requests.Wait()

		service.expectStarted(2)
		service.expectMostAtOnce(1)
		if took := time.Since(start); took > 45*time.Second {
			t.Errorf("the requests took %s, want twice 20 s, and at most 5 s until the lost permit is free", took)
		}
	})
}

// The head of a queue can change after every Redis call. That must not starve the renewal of the node's other permits.
func TestChangingQueueDoesNotStopRenewals(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startNode(t, redis)
		busy := newService(t, limiter.Limit{ID: "busy", Capacity: 1, Wait: time.Minute}, node)
		quiet := newService(t, limiter.Limit{ID: "quiet", Capacity: 1, Wait: time.Minute}, node)
		busy.send(0, 10*time.Second)
		quiet.send(0, 10*time.Second)
		synctest.Wait()

		// One queue changes faster than Redis replies, for longer than a permit lasts without a renewal.
		redis.Replies(delayBy(20 * time.Millisecond))
		busy.sendImpatientClients(queueTTL + 2*queueRenewal)

		// The permit of the other limit is still taken, so a second request must wait.
		quiet.send(1, time.Second)
		busy.requests.Wait()
		quiet.requests.Wait()
		quiet.expectMostAtOnce(1)
	})
}

// The permits expire in Redis during a three-second outage. They must be restored before Redis decides again, even if
// the node has a lot of unsynced usage.
func TestPermitsAreRenewedBeforeAnOutageEnds(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startNodeWith(t, limiter.Options{
			Redis: redis.Connect(""),
			Rand:  func() float64 { return 0 }, // the shortest pauses between probes
		})
		service := newService(t, limiter.Limit{Capacity: 1, Wait: time.Minute}, node)
		service.send(0, 20*time.Second)
		synctest.Wait()

		// During the outage, a rate admits so many users that it takes several batches to charge them.
		redis.Requests(fakeredis.Lose)
		service.sendImpatientClients(queueTTL)
		rate := &limiter.Limit{ID: "r", Scope: limiter.ScopeUser, Rate: 1, Capacity: 100, Period: time.Second}
		for user := range 320 {
			node.limiter.Check(t.Context(), []limiter.Bucket{{Key: strconv.Itoa(user), Limit: rate}}, nil)
		}

		// Requests keep arriving while the node returns to Redis.
		redis.Requests(nil)
		service.sendImpatientClients(time.Second)
		service.requests.Wait()

		service.expectMostAtOnce(1)
		if got := node.limiter.Mode(); got != limiter.ModeRedis {
			t.Errorf("the mode is %s, want redis", got)
		}
	})
}

// Queued requests are served during and after an outage, even if Redis has lost its data.
func TestQueueMovesDuringOutage(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		service := newService(t, limiter.Limit{Capacity: 3, Wait: time.Minute}, startThreeNodes(t, redis)...)
		time.AfterFunc(time.Second, redis.Kill)
		time.AfterFunc(3*time.Second, redis.Start)

		took := service.serveRequestsOf100ms(240)

		service.expectStarted(240)
		if took > 12*time.Second { // without a fault, 240 / 3 × 100 ms = 8 s
			t.Errorf("the requests took %s, want at most 12s", took)
		}
		if service.mostAtOnce > 5 { // one node can have all 3 permits when the two others begin to use their share of 1
			t.Errorf("%d requests were in progress at once, want at most 5", service.mostAtOnce)
		}
	})
}

// After an outage, Redis still has the queue entry of a request that its node has started locally. When that entry
// reaches the head of the queue, Redis must not shorten the lifetime of the request's permit.
func TestQueueKnowsWhatHasStarted(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		service := newService(t, limiter.Limit{Capacity: 2, Wait: time.Minute}, startNode(t, redis))
		service.send(0, 10500*time.Millisecond) // ends just after a renewal
		service.send(1, 3*time.Second)
		wait(time.Millisecond)
		service.send(2, 20*time.Second) // is queued in Redis
		wait(time.Second)

		// Request 1 ends during the outage, and the node gives its permit to request 2.
		redis.Requests(fakeredis.Lose)
		wait(4 * time.Second)
		redis.Requests(nil)
		wait(time.Second)

		// These would get the permit of request 2 if it expired too early.
		for _, number := range []int{3, 4, 5} {
			service.send(number, 10*time.Second)
		}
		service.requests.Wait()

		service.expectStarted(6)
		service.expectMostAtOnce(2)
	})
}

// Nodes with Redis reserve the share of a node without it, including when they start queued requests.
func TestQueueLeavesItsShareToANodeWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startNodeWith(t, limiter.Options{
			Redis:               fakeredis.New(t).Connect(""),
			Size:                func() int { return 3 },
			MembersWithoutRedis: func() int { return 1 },
		})
		wait(2 * time.Second) // until it knows the others
		service := newService(t, limiter.Limit{Capacity: 6, Wait: time.Minute}, node)

		service.serveRequestsOf100ms(40)

		service.expectStarted(40)
		service.expectMostAtOnce(4) // two thirds of 6
	})
}

func TestReloadAppliesToQueuedRequests(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		newLimit   limiter.Limit
		wantAtOnce int
		wantWithin time.Duration // for nearly 60 requests of 100 ms
	}{
		{
			name:       "fewer permits",
			newLimit:   limiter.Limit{Capacity: 1, Wait: time.Minute},
			wantAtOnce: 1,
			wantWithin: 7 * time.Second,
		},
		{
			name:       "no more queue",
			newLimit:   limiter.Limit{Capacity: 4},
			wantAtOnce: 4,
			wantWithin: 2 * time.Second,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				nodes := startThreeNodes(t, fakeredis.New(t))
				service := newService(t, limiter.Limit{Capacity: 4, Wait: time.Minute}, nodes...)
				for i := range 60 {
					service.send(i, 100*time.Millisecond)
				}
				wait(10 * time.Millisecond)

				// Each node learns of the new limit with its next request.
				service.bucket.Limit = concurrency(test.newLimit)
				for i := range nodes {
					service.send(i, 100*time.Millisecond)
				}

				// Measure from when the requests that started under the old limit have ended.
				wait(100 * time.Millisecond)
				service.withLock(func() { service.mostAtOnce = 0 })
				start := time.Now()
				service.requests.Wait()

				service.expectMostAtOnce(test.wantAtOnce)
				if took := time.Since(start); took > test.wantWithin {
					t.Errorf("the last request has ended after %s, want at most %s", took, test.wantWithin)
				}
			})
		})
	}
}

// A bad configuration removes a route, and a rollback restores it. Old and new requests share the same permits.
func TestQueueSurvivesTheRemovalOfItsRoute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startNodeWith(t, limiter.Options{})
		service := newService(t, limiter.Limit{Capacity: 2, Wait: time.Minute}, node)
		for i := range 40 {
			service.send(i, 100*time.Millisecond)
		}
		wait(150 * time.Millisecond)

		node.limiter.Retain(nil) // a reload that keeps no limit
		for i := range 10 {
			service.send(40+i, 100*time.Millisecond)
		}
		service.requests.Wait()

		service.expectStarted(50)
		service.expectMostAtOnce(2)
	})
}

func TestRequestThatWouldWaitTooLongIsRejectedAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lasts = 1900 * time.Millisecond
		service := newService(t, limiter.Limit{Capacity: 2, Wait: 10 * time.Second}, startNode(t, fakeredis.New(t)))

		// From four requests, the node learns how long one lasts.
		for i := range 4 {
			service.send(i, lasts)
		}
		service.requests.Wait()
		synctest.Wait() // Redis knows that they have ended

		// Within 10 s, each of the 2 permits is handed on 5 times. So 2 requests start, and 10 can wait.
		for i := range 20 {
			service.send(i, lasts)
		}
		synctest.Wait()
		if got := len(service.rejected); got != 8 {
			t.Errorf("%d of 20 requests are rejected at once, want 8", got)
		}

		service.requests.Wait()
		service.expectStarted(4 + 2 + 10)
	})
}
