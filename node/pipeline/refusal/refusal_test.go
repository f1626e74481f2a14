package refusal

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var start = time.Unix(1_800_000_000, 0)

func TestFloodIsSampledAndEvictsNoOtherKind(t *testing.T) {
	t.Parallel()
	var l Log
	l.Add(start, Kind{"/a", "token-invalid"}, func() Refusal { return Refusal{Cause: "expired"} })
	described := 0
	for i := range 100_000 {
		l.Add(start.Add(time.Second+time.Duration(i)*time.Millisecond), Kind{"/a", "rate-limited"}, func() Refusal {
			described++
			return Refusal{Request: Request{User: fmt.Sprint(i)}}
		})
	}
	got := l.Latest("one")
	if described != 500 || len(got) != 6 || got[0].Count != 1 || got[5].Cause != "expired" || got[5].Node != "one" {
		t.Errorf("described %d refusals in 100 seconds, and kept %+v", described, got)
	}
}

func TestFloodOnManyRoutesIsBounded(t *testing.T) {
	t.Parallel()
	var l Log
	described := 0
	for i := range 1000 {
		l.Add(start.Add(time.Duration(i)), Kind{Route: fmt.Sprint(i)}, func() Refusal { described++; return Refusal{} })
	}
	if got := l.Latest(""); described != 200 || len(l.kinds) != 100 || got[0].Route != "199" || got[99].Route != "100" {
		t.Errorf("described %d refusals, and kept %d kinds: %+v", described, len(l.kinds), got)
	}
}

func TestMergeAddsUpRepetitions(t *testing.T) {
	t.Parallel()
	got := Merge(
		[]Refusal{{At: start.Add(1), Cause: "b", Count: 1}, {At: start, Node: "one", Cause: "a", Count: 2}},
		[]Refusal{{At: start.Add(2), Node: "two", Cause: "a", Count: 3}})
	if len(got) != 2 || got[0].Node != "two" || got[0].Count != 5 || got[1].Cause != "b" {
		t.Errorf("got %+v", got)
	}
}

func TestMask(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]string{
		"/orders/42/terms-and-conditions-of-sale": "/orders/42/terms-and-conditions-of-sale",
		"/hook/eyJhbGciOiJIUzI1NiJ9.e30.c2ln/x":   "/hook/***/x",
		"/a\x1b[2J":                               "/a�[2J",
		strings.Repeat("/a", 4000):                strings.Repeat("/a", 64) + "…",
	} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			r := Refusal{Request: Request{Path: path}, Cause: `Get "https://login:1/s3cret?key=1": timeout`}
			r.mask()
			if r.Path != want || r.Cause != `Get "https://login:1/***": timeout` {
				t.Errorf("got %q and %q, want the path %q", r.Path, r.Cause, want)
			}
		})
	}
}

func BenchmarkFlood(b *testing.B) {
	var l Log
	b.ReportAllocs()
	for now := start; b.Loop(); now = now.Add(10 * time.Microsecond) {
		l.Add(now, Kind{"/api/users/*", "rate-limited"}, func() Refusal {
			return Refusal{Cause: "rate-limited: routes[0].rate_limit is {rps: 5}"}
		})
	}
}

func TestFloodIsNotAttributedToAnotherCaller(t *testing.T) {
	t.Parallel()

	var l Log
	refuse := func(user string, times int) {
		for range times {
			l.Add(start, Kind{"/a", "rate-limited"}, func() Refusal { return Refusal{Request: Request{User: user}} })
		}
	}

	refuse("mallory", 4)
	refuse("acme", 1)
	refuse("mallory", 100)

	counts := map[string]uint64{}
	for _, r := range l.Latest("") {
		counts[r.User] = r.Count
	}
	if counts["acme"] != 1 || counts["mallory"] != 4 {
		t.Errorf("got %v, want 1 for acme and the 4 that were sampled for mallory", counts)
	}
}
