package chaos

import (
	"fmt"
	"strings"
	"testing"
)

// The checker of limits must find each broken rule from 6 to 10 in doc.go, and raise no false alarm. There
// are three nodes, the quota and the burst are 30, and there are 6 permits. The share of a node without Redis is
// a third of what it knows to be left of the quota or the burst, rounded up, or 2 permits.
func TestLimitChecker(t *testing.T) {
	const (
		usedUp = "tokens are used"
		share  = "its share"
	)

	// A line is a fault or a repair, or else equal [decision] values with their number: the node, the limit, who has
	// decided (redis, lease or local), the result, and any Retry-After. A lease is tokens that a node has taken from
	// Redis in advance. A name states a rule; if the case wants a violation, its last decision breaks that rule.
	tests := []struct {
		name    string
		history string
		want    string // a part of the violation, which must be in the very last decision; empty: there is none
	}{
		{
			name: "the whole quota may be used",
			history: `
				30x g1 decides quota redis admitted
				1x g2 decides quota redis quota-exceeded`,
		},
		{
			name: "one more than the quota is too many",
			history: `
				30x g1 decides quota redis admitted
				1x g2 decides quota redis admitted`,
			want: usedUp,
		},
		{
			name: "tokens from a lease count too",
			history: `
				10x g1 decides rate redis admitted
				10x g1 decides rate lease admitted
				11x g2 decides rate redis admitted`,
			want: usedUp,
		},
		{
			name: "a restart of Redis keeps its data",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				redis starts
				1x g2 decides quota redis admitted`,
			want: usedUp,
		},
		{
			name: "a crash of Redis with stock settings may lose its counts",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				redis loses-writes
				redis starts
				1x g2 decides quota redis admitted`,
		},
		{
			name: "a node alone admits a third of what is left of a quota",
			history: `
				12x g1 decides quota redis admitted
				redis stops
				7x g1 decides quota local admitted`,
			want: share,
		},
		{
			// Only g1 has seen the caller, so g2 cannot know that the quota is used up.
			name: "a node alone admits a third of an unknown caller's quota",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				11x g2 decides quota local admitted`,
			want: share,
		},
		{
			name: "a node behind a cut link is alone",
			history: `
				g1 loses-link redis
				11x g1 decides quota local admitted`,
			want: share,
		},
		{
			name: "a node is alone while Redis hangs",
			history: `
				redis pauses
				11x g1 decides quota local admitted`,
			want: share,
		},
		{
			name: "a node alone admits a third of a full burst",
			history: `
				redis stops
				11x g1 decides rate local admitted`,
			want: share,
		},
		{
			// A third of the 27 tokens left would be 9. But g1 may have leased up to 7 with its first request, and
			// used 2 of them. So it may admit 13: those 5, and a third of the other 22, rounded up.
			name: "a node alone may use its lease besides its share",
			history: `
				1x g1 decides rate redis admitted
				2x g1 decides rate lease admitted
				redis stops
				10x g1 decides rate local admitted`,
		},
		{
			// One more than the 13 of the case above.
			name: "a lease adds only a few tokens to the share",
			history: `
				1x g1 decides rate redis admitted
				2x g1 decides rate lease admitted
				redis stops
				14x g1 decides rate local admitted`,
			want: share,
		},
		{
			name: "a node alone must not admit a quota that it knows to be used up",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				1x g1 decides quota local admitted`,
			want: usedUp,
		},
		{
			name: "a node that restarts gets its share again",
			history: `
				redis stops
				10x g1 decides quota local admitted
				g1 stops
				g1 starts
				10x g1 decides quota local admitted`,
		},
		{
			// Redis is reachable and only late, so no share applies.
			name: "a busy node may decide locally without any fault",
			history: `
				20x g1 decides quota local admitted`,
		},
		{
			// The first decisions are local although Redis runs: their replies were late. A third of the other 27 is 9.
			name: "late replies before the outage do not add to the share",
			history: `
				3x g1 decides quota local admitted
				redis stops
				10x g1 decides quota local admitted`,
			want: share,
		},
		{
			// 11 tokens are used, and the lease with them. A third of the other 19 is 7, rounded up.
			name: "the share of a second outage is a third of what is left",
			history: `
				1x g1 decides rate redis admitted
				redis stops
				10x g1 decides rate local admitted
				redis starts
				redis stops
				8x g1 decides rate local admitted`,
			want: share,
		},
		{
			// 1 + 1 + 29 is one more than the quota.
			name: "what a node has admitted alone counts when Redis is back",
			history: `
				1x g1 decides quota redis admitted
				redis stops
				1x g1 decides quota local admitted
				redis starts
				29x g1 decides quota redis admitted`,
			want: usedUp,
		},
		{
			name: "a node restores its count in an empty Redis",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				redis loses-disk
				redis starts
				1x g1 decides quota redis admitted`,
			want: usedUp,
		},
		{
			// With its rejected request, g1 tells the empty Redis that 30 are used.
			name: "a restored count holds for other nodes too",
			history: `
				30x g1 decides quota redis admitted
				redis stops
				redis loses-disk
				redis starts
				1x g1 decides quota redis quota-exceeded
				1x g2 decides quota redis admitted`,
			want: usedUp,
		},
		{
			name: "a quota starts again if nobody knows the caller",
			history: `
				30x g1 decides quota redis admitted
				g1 stops
				redis stops
				redis loses-disk
				redis starts
				30x g2 decides quota redis admitted`,
		},
		{
			// A share only binds a node that cannot reach Redis.
			name: "a failover ends the outage",
			history: `
				redis lags
				redis stops
				redis fails-over
				11x g1 decides quota local admitted`,
		},
		{
			name: "Redis must not grant more permits than the limit",
			history: `
				3x g1 decides permits redis admitted
				3x g2 decides permits redis admitted
				1x g3 decides permits redis admitted`,
			want: "in use",
		},
		{
			name: "a node alone grants a third of the permits",
			history: `
				3x g1 decides permits redis admitted
				3x g2 decides permits redis admitted
				redis stops
				3x g3 decides permits local admitted`,
			want: share,
		},
		{
			name: "permits end with their node",
			history: `
				3x g1 decides permits redis admitted
				3x g2 decides permits redis admitted
				g1 stops
				3x g3 decides permits redis admitted`,
		},
		{
			// Redis has forgotten the first 6 permits, so it may grant 6 again, but not a seventh.
			name: "an empty Redis must not grant more permits than the limit",
			history: `
				3x g1 decides permits redis admitted
				3x g2 decides permits redis admitted
				redis stops
				redis loses-disk
				redis starts
				7x g3 decides permits redis admitted`,
			want: "in use",
		},
		{
			name: "the first request of a caller must not be rejected",
			history: `
				redis stops
				1x g1 decides quota local quota-unavailable 5`,
			want: "first request",
		},
		{
			name: "a used-up share is quota-unavailable",
			history: `
				redis stops
				1x g1 decides quota local admitted
				1x g1 decides quota local quota-unavailable 5`,
		},
		{
			name: "a used-up share must not be called quota-exceeded",
			history: `
				redis stops
				1x g1 decides quota local admitted
				1x g1 decides quota local quota-exceeded`,
			want: "not used up",
		},
		{
			// Retry-After must be 5 s. 470,195 s are more than five days.
			name: "a used-up share must not make the caller wait for days",
			history: `
				redis stops
				1x g1 decides quota local admitted
				1x g1 decides quota local quota-unavailable 470195`,
			want: "Retry-After",
		},
		{
			name: "a rate must not be rejected with the code of a quota",
			history: `
				1x g1 decides rate redis admitted
				1x g1 decides rate redis quota-exceeded`,
			want: "no such code",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checker := newLimitChecker()

			got := ""
			for line := range strings.Lines(strings.TrimSpace(test.history)) {
				if !strings.Contains(line, " decides ") {
					var e event
					_, _ = fmt.Sscan(line, &e.actor, &e.action, &e.subject) // the subject is optional
					checker.apply(e)
					continue
				}

				count, d := parseDecisions(t, line)
				for range count {
					if got != "" {
						t.Fatalf("got %q too early, in %q", got, line)
					}
					got = checker.decide(d)
				}
			}

			if test.want == "" && got != "" {
				t.Errorf("got %q, want no violation", got)
			}
			if !strings.Contains(got, test.want) {
				t.Errorf("got %q, want a violation with %q", got, test.want)
			}
		})
	}
}

// parseDecisions reads a line such as "3x g1 decides quota redis admitted", which may end with a Retry-After.
func parseDecisions(t *testing.T, line string) (count int, d decision) {
	t.Helper()
	fields, err := fmt.Sscanf(strings.TrimSpace(line), "%dx %s decides %s %s %s %d",
		&count, &d.node, &d.caller, &d.source, &d.result, &d.retry)
	if fields < 5 {
		t.Fatalf("cannot read %q: %v", line, err)
	}
	return count, d
}
