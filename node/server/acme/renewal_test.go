package acme

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

func TestDefaultRenewalSuitsTheLifetime(t *testing.T) {
	t.Parallel()
	tests := []struct{ lifetime, wantLeft time.Duration }{
		{160 * time.Hour, 80 * time.Hour},
		{45 * day, 15 * day},
		{90 * day, 30 * day},
		{365 * day, 30 * day},
	}
	for _, test := range tests {
		start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
		leaf := &x509.Certificate{NotBefore: start, NotAfter: start.Add(test.lifetime)}

		renewal := successor(nil, &tls.Certificate{Leaf: leaf}).defaultRenewalTime()

		if got := leaf.NotAfter.Sub(renewal); got != test.wantLeft {
			t.Errorf("with a lifetime of %v, the renewal leaves %v, want %v", test.lifetime, got, test.wantLeft)
		}
	}
}

// windowAtAge returns renewal information of a minute, which begins when a certificate has this age.
func windowAtAge(age time.Duration) func(*x509.Certificate) (start, end time.Time) {
	return func(c *x509.Certificate) (start, end time.Time) {
		return c.NotBefore.Add(age), c.NotBefore.Add(age + time.Minute)
	}
}

func TestRenewalFollowsTheAuthority(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name           string
		window, wantAt time.Duration // the ages of a certificate that lasts for 100 minutes, and is due after 50
	}{
		{"earlier than the default", 30 * time.Minute, 30 * time.Minute},
		{"later than the default", 70 * time.Minute, 70 * time.Minute},
		{"after the expiry", 200 * time.Minute, 80 * time.Minute},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.lifetime = 100 * time.Minute
				c.ca.window = windowAtAge(test.window)
				nodes := c.startThree()

				time.Sleep(test.wantAt)
				c.expectIssued(1, nodes...)

				time.Sleep(2 * time.Minute)
				c.expectIssued(2, nodes...)
				c.ca.locked(func() {
					if got, want := c.ca.orders[1].Replaces, "AQEBAQEBAQEBAQEBAQEBAQEBAQE.AQ"; got != want {
						c.Errorf("the order replaces %q, want the first certificate, %q", got, want)
					}
				})
			})
		})
	}
}

func TestRenewalHasTheDefaultTimeWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	faults := map[string]fault{
		"no response": neverRespond,
		"an error":    respondWithProblem(404, "malformed", "no such certificate"),
		"a window that ends before it begins": func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) {
			fmt.Fprint(w, `{"suggestedWindow": {"start": "1999-12-02T00:00:00Z", "end": "1999-12-01T00:00:00Z"}}`)
		},
	}
	for name, f := range faults {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.lifetime = 100 * time.Minute
				c.ca.window = windowAtAge(70 * time.Minute)
				c.ca.setFault("renewal-info", f)
				node, _ := c.start()

				time.Sleep(2 * time.Minute)
				c.expectIssued(1, node)

				time.Sleep(51 * time.Minute)
				c.expectIssued(2, node)
			})
		})
	}
}

// A CA announces a revocation with a window in the past.
func TestRevokedCertificateIsReplacedWithinHours(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.window = windowAtAge(60 * day)
		node, _ := c.start()
		time.Sleep(time.Hour)
		asked := c.ca.countCalls("renewal-info")

		revoked := func(*x509.Certificate) (start, end time.Time) { // as Pebble says it
			return time.Now().Add(-time.Hour), time.Now().Add(-time.Hour + time.Second)
		}
		c.ca.locked(func() { c.ca.window = revoked })
		time.Sleep(5*time.Hour - time.Minute)
		if got := c.ca.countCalls("renewal-info") - asked; got != 0 {
			c.Errorf("the node has asked %d times before Retry-After", got)
		}
		time.Sleep(2 * time.Minute)
		c.expectIssued(2, node)

		// The CA calls the new certificate due as well. That must not use up its rate limit.
		time.Sleep(6 * time.Hour)
		c.expectIssued(3, node) // one more after an hour, and then none for eight
	})
}

func TestAuthorityIsAskedBetweenOnceAMinuteAndTwiceADay(t *testing.T) {
	t.Parallel()
	tests := []struct{ retryAfter, want time.Duration }{
		{time.Second, time.Minute},
		{7 * day, 12 * time.Hour},
	}
	for _, test := range tests {
		if got := suggestionAge(acme.RenewalInfo{RetryAfter: new(time.Now().Add(test.retryAfter))}); got != test.want {
			t.Errorf("with a Retry-After of %v: got %v, want %v", test.retryAfter, got, test.want)
		}
	}
}

func TestRenewalWorksIfTheAuthorityCannotReplaceTheCertificate(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusForbidden, http.StatusConflict, http.StatusInternalServerError} {
		t.Run(http.StatusText(status), func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.window = windowAtAge(60 * day)
				c.ca.statusForReplaces = status
				node, _ := c.start()
				time.Sleep(time.Minute)

				mustRenew(c, node)
				time.Sleep(5 * time.Second)

				c.expectIssued(2, node)
			})
		})
	}
}

func mustRenew(c *cluster, node *Manager) {
	c.Helper()
	if _, err := node.Renew(c.Context(), domain); err != nil {
		c.Fatal(err)
	}
}

func TestRenewGivesAllNodesANewKey(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.notBefore = time.Now() // as with ZeroSSL, the dates do not tell which certificate is newer
		nodes := c.startThree()
		time.Sleep(time.Minute)

		for serial := 2; serial <= 3; serial++ {
			oldKey := nodes[0].Certificate(domain).PrivateKey.(*ecdsa.PrivateKey)

			mustRenew(c, nodes[serial-1])
			time.Sleep(15 * time.Second)

			c.expectIssued(serial, nodes...)
			if oldKey.Equal(nodes[0].Certificate(domain).PrivateKey) {
				c.Error("the new certificate has the old key")
			}
		}

		time.Sleep(time.Hour)
		c.expectIssued(3, append(nodes, c.startThree()...)...)
	})
}

func TestRenewEndsAPause(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"account", "new-order"} {
		t.Run(step, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.ca.setFault(step, once(respondWithProblem(429, "rateLimited", "paused", "Retry-After", "86400")))
				node, _ := c.start()
				time.Sleep(time.Hour)

				mustRenew(c, node)
				time.Sleep(2 * time.Second)

				c.expectIssued(1, node)
			})
		})
	}
}

func TestRenewThatFailsIsReportedAndRepeatedByOtherNodes(t *testing.T) {
	inCluster(t, func(c *cluster) {
		first, stop := c.start()
		time.Sleep(time.Minute)
		c.ca.setFault("new-order", once(respondWithProblem(403, "caa", "not allowed")))

		mustRenew(c, first)
		time.Sleep(time.Second)
		stop()

		next, _ := c.start()
		if got := next.Statuses()[0]; got.Failure == "" || got.Serial != "01" {
			c.Errorf("got %+v, want the old certificate and the failure", got)
		}
		time.Sleep(2 * time.Minute)
		c.expectIssued(2, next)
	})
}

// The key of an unfinished order was in the store too, so it has leaked with the others.
func TestRenewDropsAnUnfinishedOrder(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.ca.setFault("certificate", once(respondWithProblem(404, "malformed", "not yet")))
		node, _ := c.start()
		time.Sleep(10 * time.Second)

		mustRenew(c, node)
		time.Sleep(5 * time.Second)

		c.expectIssued(2, node)
	})
}

func TestRenewSaysWhyItCannotOrder(t *testing.T) {
	inCluster(t, func(c *cluster) {
		expectError := func(node *Manager, name string, want error) {
			c.Helper()
			if _, err := node.Renew(c.Context(), name); !errors.Is(err, want) {
				c.Errorf("got the error %v, want %v", err, want)
			}
		}
		c.ca.setFault("new-order", neverRespond)
		ordering, _ := c.start()
		time.Sleep(time.Second)
		other, _ := c.start()

		expectError(ordering, secondDomain, ErrUnknownDomain)
		expectError(ordering, domain, ErrBusy)
		expectError(other, domain, ErrBusy)

		c.redis.isDown.Store(true)
		expectError(other, domain, errRefused)
	})
}

// The goroutines of 200 domains then wait for minutes.
func TestRenewNamesARedisThatHangs(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.options.Domains = manyDomains(200)
		c.options.Values = hanging{c.redis.memory}
		node, _ := c.start()
		time.Sleep(5 * time.Minute)

		_, err := node.Renew(c.Context(), c.options.Domains[100])

		if err == nil || !strings.Contains(err.Error(), "certificate store") {
			c.Errorf("got the error %v, want the store's error", err)
		}
	})
}
