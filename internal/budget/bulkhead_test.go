package budget

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

// anyClient is a client to which no limit per client applies.
var anyClient netip.Addr

// fill takes one unit after the other for an upstream until it is refused, and returns how many it has got. With a
// single upstream, that is seven eighths of the total, unless the bulkhead does not apply to it.
func fill(budget *Budget, upstream string) (units int) {
	for budget.AcquireFor(anyClient, Requests.For(upstream), 1) == nil {
		units++
	}
	return units
}

// The bulkhead keeps the last eighth of a budget from any one upstream, so that one that hangs leaves room for the
// others.
func TestShareOfAnUpstream(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		limit    Limit
		upstream string
		want     int
	}{
		{name: "one of several gets seven eighths", limit: Limit{Total: 800}, upstream: "shop", want: 700},
		{name: "the only one gets all", limit: Limit{Total: 800, OnlyUpstream: "shop"}, upstream: "shop", want: 800},
		{name: "units without an upstream get all", limit: Limit{Total: 800}, upstream: NoUpstream, want: 800},
		{name: "a single unit can be used", limit: Limit{Total: 1}, upstream: "shop", want: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			budget := New("test", test.limit, nil)

			if got := fill(budget, test.upstream); got != test.want {
				t.Errorf("got %d units, want %d", got, test.want)
			}
		})
	}
}

// Each upstream takes all that it can get, and never releases it. It may hold up to 56 * free² / total units (see
// threshold), so the first leaves an eighth, and each later one a growing part of the rest. These are the numbers in
// the package comment, and in docs/concepts/circuit-breakers.md.
func TestUpstreamsThatHangOneAfterTheOtherLeaveRoom(t *testing.T) {
	t.Parallel()
	budget := New("test", Limit{Total: 1843}, nil) // the requests that a node with 512 MiB has room for

	var left []int
	for i := range 10 {
		fill(budget, fmt.Sprint("service-", i))
		left = append(left, 1843-budget.Used())
	}

	if want := []int{230, 72, 34, 20, 14, 10, 8, 6, 5, 4}; !slices.Equal(left, want) {
		t.Errorf("the upstreams have left %v, want %v", left, want)
	}
}

// However the units are divided between an upstream and the others, the bulkhead refuses nothing while an eighth of the
// budget stays free.
func TestNothingIsRefusedBelowSevenEighths(t *testing.T) {
	t.Parallel()
	for total := 8; total <= 100; total++ { // 8 is the least with a whole eighth; 100 is arbitrary
		sevenEighths := 7 * total / 8
		for others := range sevenEighths {
			budget := New("test", Limit{Total: total}, nil)
			budget.Force(anyClient, others) // takes these units without any check

			if err := budget.AcquireFor(anyClient, Requests.For("shop"), sevenEighths-others); err != nil {
				t.Fatalf("of %d units, others hold %d: %v", total, others, err)
			}
		}
	}
}

// A body takes many units at once, so what counts is what it would leave.
func TestLargeRequestDoesNotTakeTheLastEighth(t *testing.T) {
	t.Parallel()
	budget := New("test", Limit{Total: 800}, nil)

	err := budget.AcquireFor(anyClient, Requests.For("shop"), 701) // one more than seven eighths

	if _, isBulkhead := errors.AsType[*BulkheadError](err); !isBulkhead || budget.Used() != 0 {
		t.Errorf("got %v with %d units in use, want a BulkheadError and none", err, budget.Used())
	}
}

// An upstream may hold up to 56 * free² / total units (see threshold). With 1843 units and three upstreams, that is
// reached at 569 each. These are the numbers in the package comment.
func TestUpstreamsThatHangTogetherGetEqualShares(t *testing.T) {
	t.Parallel()
	budget := New("test", Limit{Total: 1843}, nil) // the requests that a node with 512 MiB has room for

	// Three upstreams take turns at asking for a unit, and never release one.
	held := make([]int, 3)
	for i := range 3000 { // more than the budget has
		if budget.AcquireFor(anyClient, Requests.For(fmt.Sprint("service-", i%3)), 1) == nil {
			held[i%3]++
		}
	}

	// That leaves 136. The threshold is 570 with 137 free, but only 562 with 136, so nobody gets another unit.
	if want := []int{569, 569, 569}; !slices.Equal(held, want) {
		t.Errorf("the upstreams hold %v, want %v", held, want)
	}
}

// In each case, the shop takes what it can of 800 units while another holder has some, and is then refused.
func TestRefusalNamesTheLargestShare(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		onlyUpstream string
		other        string // the upstream of the other units
		otherUnits   int
		want         string
	}{
		{
			name:       "the refused upstream holds the most",
			other:      "chat",
			otherUnits: 100,
			want:       "upstream shop has used up its share of the node",
		},
		{
			name:       "another upstream holds the most",
			other:      "chat",
			otherUnits: 600,
			want:       "upstream chat has used up its share of the node",
		},
		{
			name:       "nobody is blamed for units without an upstream",
			other:      NoUpstream,
			otherUnits: 600,
			want:       "the node is nearly full",
		},
		{
			name:         "the only upstream has no share to use up",
			onlyUpstream: "chat",
			other:        "chat",
			otherUnits:   780, // more than the seven eighths of other upstreams
			want:         "the node is nearly full",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			budget := New("test", Limit{Total: 800, OnlyUpstream: test.onlyUpstream}, nil)
			if err := budget.AcquireFor(anyClient, Requests.For(test.other), test.otherUnits); err != nil {
				t.Fatal(err)
			}
			fill(budget, "shop")

			err := budget.AcquireFor(anyClient, Requests.For("shop"), 1)

			if err == nil || err.Error() != test.want {
				t.Errorf("got the error %v, want %s", err, test.want)
			}
		})
	}
}

// After a reload, more can be in use than the new limit allows. The threshold of the bulkhead squares what is free, so
// a negative number must not look like plenty of room.
func TestOverdrawnBudgetHasNoRoomForATransfer(t *testing.T) {
	t.Parallel()
	budget := New("test", Limit{Total: 800}, nil)
	fill(budget, "shop")       // 700 units
	budget.Force(anyClient, 1) // a unit without an upstream

	budget.SetLimit(Limit{Total: 8})

	// Transfer makes that unit count for the shop, which only the bulkhead can refuse.
	if err := budget.Transfer(Share{}, Requests.For("shop"), 1); err == nil {
		t.Error("the upstream has got another unit")
	}
}

func TestUpstreamWithoutUnitsIsForgotten(t *testing.T) {
	t.Parallel()
	budget := New("test", Limit{Total: 800}, nil)

	// One unit passes through two upstreams, and is released.
	err := errors.Join(
		budget.Acquire(anyClient, 1),
		budget.Transfer(Share{}, Requests.For("login"), 1),
		budget.Transfer(Requests.For("login"), Requests.For("shop"), 1),
	)
	budget.ReleaseFor(anyClient, Requests.For("shop"), 1)

	if err != nil || budget.Used() != 0 || len(budget.byShare) != 0 {
		t.Errorf("got the error %v, %d units in use and the upstreams %v, want none",
			err, budget.Used(), budget.byShare)
	}
}
