package exceptions

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

// claimsOf returns the claims of a typical token whose claim org has this value.
func claimsOf(org string) claimset.Set {
	var claims claimset.Builder
	claims.Add("org", org)
	for _, name := range []string{"iss", "aud", "sub", "jti", "email", "plan", "scope"} {
		claims.Add(name, "something")
	}
	return claims.Set()
}

func TestClaimIsBlockedUntilItsBlockEnds(t *testing.T) {
	t.Parallel()
	list, clock := newTestList()
	acme := Subject{Claim: "org", Value: "acme"}
	beta := Subject{Claim: "org", Value: "beta"}
	setException(list, acme, time.Minute)
	setException(list, beta, time.Hour)
	setException(list, Subject{Claim: "team", Value: "other"}, time.Hour)
	setException(list, Subject{User: "other"}, time.Hour)

	expect := func(when, org string, want Subject) {
		t.Helper()
		if got, _ := list.FindClaim(claimsOf(org)); got.Subject != want {
			t.Errorf("%s, org %s: got the block %q, want %q", when, org, got.Subject, want)
		}
	}
	expect("at first", "acme", acme)
	expect("at first", "other", Subject{})

	clock.Advance(time.Minute)
	expect("after a minute", "acme", Subject{})
	expect("after a minute", "beta", beta)

	if _, _, err := list.Delete(beta); err != nil {
		t.Fatal(err)
	}
	expect("after the deletion", "beta", Subject{})
}

// Earlier releases read four fields, and ignore a key that has more. So they cannot take a claim for another subject,
// and the keys of other subjects must not grow.
func TestOnlyTheKeyOfAClaimHasFurtherFields(t *testing.T) {
	t.Parallel()
	for stored, subject := range map[string]Subject{
		// The version is followed by the network, the user, the limit and the key, each with its length.
		"\x01\x00\x03ann\x00\x00":             {User: "ann"},
		"\x01\x00\x00\x05calls\x03ann":        {Limit: "calls", Key: "ann"},
		"\x01\x00\x00\x00\x00\x03org\x04acme": {Claim: "org", Value: "acme"},
	} {
		if got := encodeSubject(subject); got != stored {
			t.Errorf("%s is stored as %q, want %q", subject, got, stored)
		}
		if got, ok := decodeSubject(stored); !ok || got != subject {
			t.Errorf("%q is read as %s, want %s", stored, got, subject)
		}
	}
}

// A later release may narrow the block of a user to a claim, or the block of a claim to a route.
func TestClaimWithAnotherConditionIsIgnored(t *testing.T) {
	t.Parallel()
	list, clock := newTestList()
	terms := encodeTerms(Terms{Until: clock.Now().Add(time.Hour)})

	list.index(replicated.Entry{Key: encodeSubject(Subject{User: "ann"}) + "\x03org\x04acme", Value: terms})
	list.index(replicated.Entry{Key: encodeSubject(Subject{Claim: "org", Value: "acme"}) + "\x05route", Value: terms})

	if got := list.Blocks(); len(got) != 0 {
		t.Errorf("got %v, want no block", got)
	}
}

// The test is not parallel, because it counts the allocations of the whole process.
func TestFindClaimDoesNotAllocate(t *testing.T) {
	list, _ := newTestList()
	setException(list, Subject{Claim: "org", Value: "acme"}, time.Hour)
	claims := claimsOf("beta")

	if got := testing.AllocsPerRun(100, func() { list.FindClaim(claims) }); got != 0 {
		t.Errorf("got %v allocations, want 0", got)
	}
}

// BenchmarkFindClaim checks 1,000 callers with eight claims, none of whom is blocked. With several blocks, it reports
// the time as a multiple of the time with one.
func BenchmarkFindClaim(b *testing.B) {
	var callers [1000]claimset.Set
	for i := range callers {
		callers[i] = claimsOf(fmt.Sprint("customer-", i))
	}

	var nsWithOne float64
	f := func(name string, blocks int, subject func(i int) Subject) {
		b.Run(name, func(b *testing.B) {
			list, _ := newTestList()
			for i := range blocks {
				setException(list, subject(i), time.Hour)
			}

			for i := 0; b.Loop(); i++ {
				list.FindClaim(callers[i%len(callers)])
			}

			ns := float64(b.Elapsed()) / float64(b.N)
			if blocks == 1 {
				nsWithOne = ns
			} else if blocks > 1 && nsWithOne > 0 {
				b.ReportMetric(ns/nsWithOne, "ratio")
			}
		})
	}

	byValue := func(i int) Subject { return Subject{Claim: "org", Value: fmt.Sprint(i)} }
	f("no block", 0, byValue)
	f("1 block", 1, byValue)
	f("100 values", 100, byValue)
	f("100000 values", MaxEntries, byValue)
	f("100000 names", MaxEntries, func(i int) Subject { return Subject{Claim: fmt.Sprint(i), Value: "acme"} })
}
