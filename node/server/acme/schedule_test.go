package acme

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// expectSchedule checks the attempts of the first 90 minutes. Let's Encrypt allows five failures per hour, and the
// sixth attempt comes 61 minutes after the first.
func expectSchedule(t *testing.T, times []time.Time) {
	t.Helper()
	var got []int
	for _, at := range times {
		got = append(got, int(at.Sub(times[0]).Minutes()))
	}
	if want := []int{0, 1, 6, 21, 41, 61}; !slices.Equal(got, want) {
		t.Errorf("got attempts after %v minutes, want %v", got, want)
	}
}

func TestNodesShareOneScheduleOfAttempts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		setDomains(startNodes(t, newMemory(), authority), domainWithoutDNS)

		time.Sleep(90 * time.Minute)

		expectSchedule(t, authority.failureTimes())
	})
}

// Let's Encrypt pauses a domain after 1,152 failed validations, and forgives one a day.
func TestPausesGrowToADay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		shared := newMemory()
		startNode(t, Options{Domains: []string{domainWithoutDNS}, Values: shared, Locks: shared}, authority.order)

		time.Sleep(81 * time.Hour)

		times := authority.failureTimes()
		var got []int
		for i := 6; i < len(times); i++ { // after the attempts of the first hour
			got = append(got, int(times[i].Sub(times[i-1]).Hours()))
		}
		if want := []int{1, 2, 4, 8, 16, 24, 24}; !slices.Equal(got, want) {
			t.Errorf("got pauses of %v hours, want %v", got, want)
		}
	})
}

func TestScheduleSurvivesAnEmptyRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		shared := newMemory()
		setDomains(startNodes(t, shared, authority), domainWithoutDNS)

		for range 90 {
			time.Sleep(30 * time.Second) // enough for all nodes to learn about an attempt
			shared.flush()
			time.Sleep(30 * time.Second)
		}

		expectSchedule(t, authority.failureTimes())
	})
}

// The CA counts a failed validation even if the node has stopped before the result.
func TestInterruptedAttemptsCountAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		var attempts []time.Time
		neverEnds := func(ctx context.Context, request *orderRequest) (*tls.Certificate, error) {
			if err := request.save(pendingOrder{}); err != nil {
				return nil, err
			}
			attempts = append(attempts, time.Now())
			<-ctx.Done()
			return nil, ctx.Err()
		}

		for range 2 * 90 {
			_, stop := startNode(t, Options{Domains: []string{domain}, Values: shared, Locks: shared}, neverEnds)
			time.Sleep(30 * time.Second)
			stop()
		}

		expectSchedule(t, attempts)
	})
}

// Let's Encrypt issues five certificates a week for the same name.
func TestUselessCertificateIsOrderedAgainOnlyAfterDays(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	tests := []struct {
		name    string
		domain  string
		validIn time.Duration

		wantServed bool
	}{
		{
			name:       "the node's clock is ahead",
			domain:     domain,
			validIn:    -year,
			wantServed: true,
		},
		{
			name:    "the node's clock is behind",
			domain:  domain,
			validIn: year,
		},
		{
			name:   "the certificate is for another domain",
			domain: secondDomain,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				shared := newMemory()
				orders := 0
				order := func(context.Context, *orderRequest) (*tls.Certificate, error) {
					orders++
					return issue(test.domain, 1, time.Now().Add(test.validIn))
				}

				// The node runs for half an hour each day, so the pause must also survive restarts.
				for day := range 7 {
					node, stop := startNode(t, Options{Domains: []string{domain}, Values: shared, Locks: shared}, order)
					time.Sleep(30 * time.Minute)
					stop()

					if isServed := node.Certificate(domain) != nil; isServed != test.wantServed {
						t.Errorf("day %d: the certificate is served: %t, want %t", day, isServed, test.wantServed)
					}
					time.Sleep(23*time.Hour + 30*time.Minute)
				}

				if want := 4; orders != want { // on the days 0, 2, 4 and 6
					t.Errorf("got %d orders in a week, want %d", orders, want)
				}
			})
		})
	}
}

func TestNodeWithAWrongClockDelaysOthersOnlyByOnePause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		record := attempts{Version: 1, Count: 1, Pause: longPause, Next: time.Now().AddDate(1, 0, 0)}
		nextYear, _ := json.Marshal(record)
		if err := (&store{values: shared}).put(t.Context(), attemptsName(domain), nextYear); err != nil {
			t.Fatal(err)
		}

		nodes := startNodes(t, shared, &issuer{})
		time.Sleep(shortPause + time.Minute)

		expectSerial(t, nodes, 1)
	})
}

// The schedule must hold if the clock of one node is in the wrong time zone.
func TestClockThatIsHoursOffChangesNoPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		fromClockAhead, _ := json.Marshal(attempts{Count: 20, Pause: day, Next: time.Now().Add(day + 5*time.Hour)})
		fromClockBehind := attempts{Count: 20, Pause: day, Next: time.Now().Add(-5 * time.Hour)}

		if got := time.Until(decodeAttempts(fromClockAhead).Next); got != day {
			t.Errorf("after a node whose clock is ahead: got a pause of %v, want a day", got)
		}
		if got := fromClockBehind.begun(nil).Pause; got != day {
			t.Errorf("after a node whose clock is behind: got a pause of %v, want a day", got)
		}
	})
}

func TestPauseShrinksBeforeTheExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		issued, _ := issue(domain, 1, time.Now())

		got := attempts{Count: 20}.scheduledPause(successor(nil, issued))

		if got != lifetime/4 {
			t.Errorf("with %v left, got a pause of %v, want a quarter of that", lifetime, got)
		}
	})
}

func TestPauseAfterQuickRenewalsGrowsButLetsNoCertificateExpire(t *testing.T) {
	t.Parallel()
	const hour = time.Hour
	tests := []struct {
		lifetime   time.Duration
		wantPauses []time.Duration
	}{
		{90 * day, []time.Duration{0, hour, 8 * hour, 48 * hour, 48 * hour}},
		{day, []time.Duration{0, hour, 6 * hour, 6 * hour, 6 * hour}},
	}
	for _, test := range tests {
		synctest.Test(t, func(t *testing.T) {
			var record attempts
			var got []time.Duration
			for range test.wantPauses {
				record = record.begun(nil).succeeded(test.lifetime)
				got = append(got, record.Pause)
				time.Sleep(record.Pause)
			}

			if !slices.Equal(got, test.wantPauses) {
				t.Errorf("with a lifetime of %v: got the pauses %v, want %v", test.lifetime, got, test.wantPauses)
			}
		})
	}
}

func TestOnlyARecentOrderForTheSameCertificateIsContinued(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		replaces string
		age      time.Duration
		want     bool
	}{
		{name: "recent", age: 47 * time.Hour, want: true},
		{name: "old", age: 49 * time.Hour},
		{name: "for the successor of another certificate", replaces: "1"},
	}
	for _, test := range tests {
		record := attempts{Replaces: test.replaces, Order: &pendingOrder{Created: time.Now().Add(-test.age)}}

		if got := record.orderToContinue(nil) != nil; got != test.want {
			t.Errorf("%s: the order is continued: %t, want %t", test.name, got, test.want)
		}
	}
}

func TestFailureIsPrintableAndBounded(t *testing.T) {
	t.Parallel()
	fromCA := errors.New("first line\n\tsecond line \x1b[2J" + strings.Repeat("x", 1<<20))

	got := describe(fromCA)

	if want := "first line second line \uFFFD[2Jxxx"; !strings.HasPrefix(got, want) || len(got) > 2100 {
		t.Errorf("got %d bytes that begin with %.50q, want about 2 kB that begin with %q", len(got), got, want)
	}
}

func TestAllNodesReportAFailureUntilAnOrderSucceeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		authority := &issuer{isDown: true}
		nodes := startNodes(t, newMemory(), authority)

		time.Sleep(30 * time.Second)
		wantNext := start.Add(10*time.Second + time.Minute) // the order, and the first pause
		for i, node := range nodes {
			if got := node.Statuses()[0]; got.Failure != "down" || !got.NextAttempt.Equal(wantNext) {
				t.Errorf("node %d: got %+v, want the failure, and the next attempt at %v", i, got, wantNext)
			}
		}

		authority.setDown(false)
		time.Sleep(time.Minute)
		for i, node := range nodes {
			if got := node.Statuses()[0]; got.Failure != "" || !got.NextAttempt.IsZero() {
				t.Errorf("node %d after a success: got %+v, want no failure", i, got)
			}
		}
	})
}

// Otherwise, the pauses after the failures of each renewal would begin where those of the last one have ended.
func TestSuccessResetsTheSchedule(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{isDown: true}
		startNodes(t, newMemory(), authority)
		time.Sleep(10 * time.Minute)
		authority.setDown(false) // the attempt after 21 minutes succeeds
		time.Sleep(12 * time.Minute)

		authority.setDown(true)
		time.Sleep(lifetime/2 + 2*time.Minute)

		authority.expectOrders(t, 2) // the renewal, and another attempt a minute later
	})
}

// A node can get the lock just after another node's attempt, of which it knows nothing yet.
func TestScheduleIsCheckedAgainUnderTheLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{isDown: true}
		shared := newMemory()
		late, err := New(Options{Domains: []string{domain}, Values: shared, Locks: shared, Key: "key"})
		if err != nil {
			t.Fatal(err)
		}
		late.order = authority.order
		startNodes(t, shared, authority)
		time.Sleep(30 * time.Second)

		if err := late.attemptWithLock(t.Context(), late.byName[domain]); err != nil {
			t.Fatal(err)
		}

		authority.expectOrders(t, 1)
	})
}

// A node of an older release stores a certificate, but no attempts.
func TestFailureIsNotReportedOnceThereIsACertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startNodes(t, newMemory(), &issuer{isDown: true})[0]
		time.Sleep(30 * time.Second)

		certificate, _ := issue(domain, 1, time.Now())
		text, _ := successor(nil, certificate).encode()
		if err := node.store.put(t.Context(), domain, text); err != nil {
			t.Fatal(err)
		}
		time.Sleep(checkInterval)

		if got := node.Statuses()[0]; got.Failure != "" {
			t.Errorf("got %+v, want no failure", got)
		}
	})
}

func TestOldFailuresDoNotLengthenThePauses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		options := Options{Domains: []string{domainWithoutDNS}, Values: shared, Locks: shared}
		_, stop := startNode(t, options, (&issuer{}).order)
		time.Sleep(30 * time.Minute)
		stop()
		time.Sleep(25 * time.Hour)

		authority := &issuer{}
		startNode(t, options, authority.order)
		time.Sleep(90 * time.Minute)

		expectSchedule(t, authority.failureTimes())
	})
}

// Otherwise, each renewal would make the cluster degraded for a moment.
func TestRunningOrderIsNoFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, newMemory(), &issuer{})

		time.Sleep(5 * time.Second) // half of the order

		for i, node := range nodes {
			if got := node.Statuses()[0]; got.Failure != "" {
				t.Errorf("node %d: got %+v, want no failure", i, got)
			}
		}
	})
}
