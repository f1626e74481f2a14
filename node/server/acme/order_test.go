package acme

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

// once returns a fault that happens only at the first call.
func once(f fault) fault {
	var hasHappened atomic.Bool
	return func(w http.ResponseWriter, r *http.Request, step http.HandlerFunc) {
		if hasHappened.Swap(true) {
			step(w, r)
		} else {
			f(w, r, step)
		}
	}
}

// before returns a fault that calls action before the first call of a step.
func before(action func()) fault {
	return once(func(w http.ResponseWriter, r *http.Request, step http.HandlerFunc) {
		action()
		step(w, r)
	})
}

// The node that answers derives another account from its cluster key; see [inCluster].
func TestKeyRotationFailsNoValidation(t *testing.T) {
	inCluster(t, func(c *cluster) {
		nodes := c.startThree()

		time.Sleep(5 * time.Second)

		c.expectIssued(1, nodes...)
	})
}

func TestLostCallCostsOnlyItsTimeout(t *testing.T) {
	t.Parallel()
	steps := []string{
		"directory", "nonce", "account", "new-order", "authorization", "challenge", "finalize", "certificate",
	}
	for _, step := range steps {
		t.Run(step, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault(step, once(loseResponse))
				node, _ := c.start()

				time.Sleep(callTimeout + 5*time.Second)

				c.expectIssued(1, node)
			})
		})
	}
}

// Let's Encrypt issues five certificates a week for the same name.
func TestDownloadThatFailsForHoursCausesNoDuplicate(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusInternalServerError, http.StatusNotFound} {
		t.Run(http.StatusText(status), func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault("certificate", respondWithProblem(status, "serverInternal", "try later"))
				nodes := c.startThree()
				time.Sleep(4 * time.Hour)

				c.ca.setFault("certificate", nil)
				time.Sleep(21 * time.Minute) // the pauses do not grow to hours

				c.expectIssued(1, nodes...)
			})
		})
	}
}

func TestOrderThatIsNotFoundForAWhileCausesNoDuplicate(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.issuesLater = true
		c.ca.setFault("finalize", before(func() {
			c.ca.setFault("order", respondWithProblem(404, "malformed", "no such order"))
		}))
		node, _ := c.start()
		time.Sleep(10 * time.Minute)

		c.ca.setFault("order", nil)
		time.Sleep(20 * time.Minute)

		c.expectIssued(1, node)
	})
}

// Only a wrong clock explains a fresh certificate that has expired, and that pauses orders for days.
func TestCertificateThatHasExpiredBeforeItsDownloadIsSoonReplaced(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.lifetime = day
		c.ca.setFault("certificate", once(neverRespond))
		_, stop := c.start()
		time.Sleep(5 * time.Second)
		stop()

		time.Sleep(30 * time.Hour)
		node, _ := c.start()
		time.Sleep(2 * time.Minute)

		c.expectIssued(2, node)
	})
}

// The CA can take seconds to validate, and does so from several places.
func TestTokenThatRedisLosesIsRestored(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("challenge", before(func() {
			c.redis.flush()
			time.Sleep(2 * time.Second)
		}))
		node, _ := c.start()

		time.Sleep(10 * time.Second)

		c.expectIssued(1, node)
	})
}

// A CA binds an external account only when it registers a key.
func TestEachExternalAccountHasAKeyOfItsOwn(t *testing.T) {
	t.Parallel()
	first, _ := newAuthority(&Options{ExternalAccount: ExternalAccount{KeyID: "first"}}, nil, "key")
	second, _ := newAuthority(&Options{ExternalAccount: ExternalAccount{KeyID: "second"}}, nil, "key")

	if first.thumbprint == second.thumbprint {
		t.Error("both external accounts have the same key")
	}
}

func TestAnotherNodeFinishesAnInterruptedOrder(t *testing.T) {
	t.Parallel()
	tests := []struct {
		step      string
		wantAfter time.Duration
	}{
		{"new-order", 0},
		{"challenge", time.Minute}, // the validation may have failed, and counts
		{"finalize", 0},
		{"certificate", 0},
	}
	for _, test := range tests {
		t.Run(test.step, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault(test.step, once(loseResponse))
				_, stop := c.start()
				time.Sleep(5 * time.Second)
				stop()

				next, _ := c.start()
				if test.wantAfter > 0 {
					time.Sleep(test.wantAfter - 10*time.Second)
					if got := next.Statuses()[0]; got.Failure != interrupted || !got.Expires.IsZero() {
						c.Errorf("got %+v, want a pause with its reason", got)
					}
				}
				time.Sleep(10 * time.Second)

				c.expectIssued(1, next)
			})
		})
	}
}

func TestOrderOfAnotherAccountIsReplaced(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("finalize", once(neverRespond))
		_, stop := c.start()
		time.Sleep(5 * time.Second)
		stop()

		c.options.Key = "another key"
		next, _ := c.start()
		time.Sleep(5 * time.Second)

		c.expectIssued(1, next)
	})
}

func TestOrderThatTheAuthorityRefusesToFinalizeIsNotContinued(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("finalize", once(respondWithProblem(400, "badCSR", "the key is blocked")))
		node, _ := c.start()

		time.Sleep(2 * time.Minute)

		c.expectIssued(1, node)
		if got := c.ca.countCalls("new-order"); got != 2 {
			c.Errorf("got %d orders, want a second one with another key", got)
		}
	})
}

func TestRedisOutageAtTheIssuanceCausesNoDuplicate(t *testing.T) {
	t.Parallel()
	for _, losesData := range []bool{false, true} {
		t.Run(fmt.Sprint("Redis loses its data: ", losesData), func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault("finalize", before(func() { c.redis.isDown.Store(true) }))
				nodes := c.startThree()
				time.Sleep(72 * time.Second) // between two checks of the node that has the certificate

				if losesData {
					c.redis.flush()
				}
				c.redis.isDown.Store(false)
				time.Sleep(time.Minute)

				c.expectIssued(1, nodes...)
			})
		})
	}
}

// Redis loses the lock of a slow order, and another node takes it.
func TestLostLockCausesNoDuplicate(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name  string
		stall time.Duration // of the first order; it extends its lock after 3 s
		other fault         // at the finalization of the second
	}{
		{
			name:  "the other node is still ordering",
			stall: 2900 * time.Millisecond,
			other: before(func() { time.Sleep(callTimeout / 2) }),
		},
		{name: "the other node has finished", stall: 2900 * time.Millisecond},
		{name: "the first node notices while it waits", stall: 10 * time.Second},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault("new-order", before(func() {
					c.redis.flush()
					time.Sleep(test.stall)
				}))
				c.ca.setFault("finalize", test.other)
				nodes := c.startThree()

				time.Sleep(2 * time.Minute)

				c.expectIssued(1, nodes...)
			})
		})
	}
}

func manyDomains(count int) (domains []string) {
	for i := range count {
		domains = append(domains, fmt.Sprint("customer-", i, ".example.com"))
	}
	return domains
}

// Let's Encrypt limits registrations, and the calls in a burst, by address.
func TestManyDomainsShareOneRegistration(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Domains = manyDomains(200)
		node, _ := c.start()

		time.Sleep(time.Second / 2)
		if got := c.ca.countCalls("new-order"); got != 8 {
			c.Errorf("got %d orders at once, want 8", got)
		}

		time.Sleep(2 * time.Minute)
		for _, got := range node.Statuses() {
			if got.Expires.IsZero() {
				c.Fatalf("got %+v, want a certificate", got)
			}
		}
		if got := c.ca.countCalls("account"); got != 1 {
			c.Errorf("got %d registrations, want 1", got)
		}
	})
}

func TestManyDomainsShareARegistrationThatFails(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Domains = manyDomains(200)
		c.ca.setFault("account", respondWithProblem(400, "externalAccountRequired", "no binding"))
		node, _ := c.start()

		time.Sleep(25 * time.Second)

		if got := c.ca.countCalls("account"); got != 1 {
			c.Errorf("got %d registrations, want 1", got)
		}
		if got := node.Statuses()[199].Failure; !strings.Contains(got, "server.tls.acme.external_account") {
			c.Errorf("got the failure %q, want it to name the setting", got)
		}
	})
}

func TestAccountThatTheAuthorityHasLostIsRegisteredAgain(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("new-order", once(respondWithProblem(400, "accountDoesNotExist", "who?")))
		c.start()

		time.Sleep(2 * time.Minute)

		if got := c.ca.countCalls("account"); got != 2 {
			c.Errorf("got %d registrations, want 2", got)
		}
	})
}

// slowRedis is a store whose reads take 20 ms. It records how they are spread.
type slowRedis struct {
	*memory

	statistics          sync.Mutex
	running, maxRunning int
	bySecond            map[int64]int
}

func (r *slowRedis) Get(ctx context.Context, name string) ([]byte, error) {
	r.statistics.Lock()
	r.running++
	r.maxRunning = max(r.maxRunning, r.running)
	r.bySecond[time.Now().Unix()]++
	r.statistics.Unlock()

	time.Sleep(20 * time.Millisecond)

	r.statistics.Lock()
	r.running--
	r.statistics.Unlock()
	return r.memory.Get(ctx, name)
}

// The limits use the same connections to Redis.
func TestManyDomainsDoNotPollInStep(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Domains = manyDomains(200)
		_, stop := c.start()
		time.Sleep(2 * time.Minute)
		stop()

		redis := &slowRedis{memory: c.redis.memory, bySecond: map[int64]int{}}
		c.options.Values = redis
		_, stop = c.start()
		redis.statistics.Lock()
		redis.maxRunning = 0 // a node loads all domains at once, before it serves
		redis.statistics.Unlock()
		secondRound := time.Now().Add(checkInterval).Unix()
		time.Sleep(3 * checkInterval)
		stop()

		if redis.maxRunning > 4 {
			c.Errorf("got %d reads at once, want at most 4", redis.maxRunning)
		}
		for second, got := range redis.bySecond {
			if second >= secondRound && got > 50 { // two reads for each of 20 domains, if they are spread evenly
				c.Errorf("got %d reads in a second, want about 40", got)
			}
		}
	})
}

func TestNextAttemptFollowsRetryAfter(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		retryAfter string
		wantPause  time.Duration
	}{
		{"missing", "", time.Minute},
		{"shorter than the schedule", "5", time.Minute},
		{"three hours", "10800", 3 * time.Hour},
		{"a date", "Sat, 01 Jan 2000 02:00:00 GMT", 2 * time.Hour}, // virtual time begins at midnight
		{"a year", "31536000", 48 * time.Hour},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault("new-order", respondWithProblem(429, "rateLimited", "", "Retry-After", test.retryAfter))

				first, _ := c.start()
				synctest.Wait()
				second, _ := c.start()

				for i, node := range []*Manager{first, second} {
					if got := time.Until(node.Statuses()[0].NextAttempt); got != test.wantPause {
						c.Errorf("node %d: got the next attempt in %v, want %v", i, got, test.wantPause)
					}
				}
			})
		})
	}
}

// Until an order has ended, the status cannot name the CA's reason.
func TestStatusSoonHasTheReasonOfTheAuthority(t *testing.T) {
	t.Parallel()
	const link = "https://portal.example/sfe/v1/unpause?jwt=eyJhbGci.eyJpc3Mi.c2ln"
	tests := []struct {
		name  string
		fault fault
		want  string
	}{
		{
			name:  "the link that lifts a pause is complete",
			fault: respondWithProblem(429, "rateLimited", "The account is paused. Please visit: "+link),
			want:  "the certificate authority reports rateLimited: The account is paused. Please visit: " + link,
		},
		{
			name:  "other URLs can have secrets",
			fault: respondWithProblem(503, "serverInternal", "Cannot reach https://db.example/secret"),
			want:  "the certificate authority reports serverInternal: Cannot reach https://db.example/***",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault("new-order", test.fault)
				node, _ := c.start()

				time.Sleep(time.Second)

				if got := node.Statuses()[0].Failure; got != test.want {
					c.Errorf("got the failure %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestEndlessResponseOfTheAuthorityIsCutOff(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("new-order", func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) {
			_, _ = w.Write(make([]byte, 2<<20))
		})
		node, _ := c.start()

		time.Sleep(time.Second)

		if got := node.Statuses()[0].Failure; !strings.Contains(got, "too large") {
			c.Errorf("got the failure %q, want one about the size", got)
		}
	})
}

func TestFailureNamesTheSettingThatTheAuthorityRefuses(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Profile = "short"
		c.options.ExternalAccount = ExternalAccount{KeyID: "shop", HMACKey: []byte("wrong")}
		c.ca.setFault("account", once(respondWithProblem(403, "unauthorized", "bad signature")))
		node, _ := c.start()

		for _, want := range []string{
			"check server.tls.acme.external_account; the certificate authority reports unauthorized: bad signature",
			`server.tls.acme.profile: the certificate authority offers ["shortlived"], got "short"`,
		} {
			time.Sleep(50 * time.Second) // the second attempt is after a minute
			if got := node.Statuses()[0].Failure; !strings.HasSuffix(got, want) {
				c.Errorf("got the failure %q, want %q", got, want)
			}
		}
	})
}

// A node with many domains and a distant Redis needs a long time to restore them all.
func TestOrdersWaitLongerAfterAnOutageWithManyDomains(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Domains = manyDomains(200)
		c.ca.setFault("new-order", respondWithProblem(403, "caa", "not allowed"))
		c.start()
		time.Sleep(20 * time.Second)
		c.redis.isDown.Store(true)
		time.Sleep(2 * time.Minute) // all pauses end meanwhile
		before := c.ca.countCalls("new-order")

		c.redis.isDown.Store(false)
		time.Sleep(44 * time.Second) // 15 s, and 150 ms for each domain, less one

		if got := c.ca.countCalls("new-order") - before; got != 0 {
			c.Errorf("got %d orders, want none yet", got)
		}
	})
}

func TestOrderHasTheProfile(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Profile = "shortlived"
		_, stop := c.start()
		time.Sleep(5 * time.Second)
		stop()

		if got := c.ca.orders[0].Profile; got != "shortlived" {
			c.Errorf("got the profile %q, want shortlived", got)
		}
	})
}

// A validation that comes before the load balancer is ready fails. But a node that cannot reach its own domain must
// still get a certificate.
func TestValidationWaitsForTheSelfCheck(t *testing.T) {
	t.Parallel()
	refuse := func(context.Context, string, string) (net.Conn, error) { return nil, errRefused }
	drop := func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	otherServer := serveChallenges(func(string) string { return "Welcome to nginx!" })

	tests := []struct {
		name           string
		reachableAfter time.Duration
		untilThen      dns.DialFunc

		wantValidationAfter time.Duration // a probe that passes takes readPause
	}{
		{
			name:                "the domain leads to the nodes at once",
			wantValidationAfter: readPause,
		},
		{
			name:                "the load balancer starts late",
			reachableAfter:      12 * time.Second,
			untilThen:           refuse,
			wantValidationAfter: 12*time.Second + readPause,
		},
		{
			name:                "another server has the port at first",
			reachableAfter:      5 * time.Second,
			untilThen:           otherServer,
			wantValidationAfter: 5*time.Second + readPause,
		},
		{
			name:                "a firewall drops the first probe",
			reachableAfter:      time.Second,
			untilThen:           drop,
			wantValidationAfter: probeTimeout + probePause + readPause,
		},
		{
			name:                "the node cannot reach its public address",
			reachableAfter:      time.Hour,
			untilThen:           drop,
			wantValidationAfter: 18 * time.Second,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				start := time.Now()
				reachNode := c.options.Dial
				c.options.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
					if time.Since(start) < test.reachableAfter {
						return test.untilThen(ctx, network, addr)
					}
					return reachNode(ctx, network, addr)
				}
				validatedAfter := make(chan time.Duration, 1)
				c.ca.setFault("challenge", before(func() { validatedAfter <- time.Since(start) }))

				c.start()

				if got := <-validatedAfter; got != test.wantValidationAfter {
					c.Errorf("got a validation after %v, want %v", got, test.wantValidationAfter)
				}
			})
		})
	}
}
