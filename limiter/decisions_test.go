package limiter

import (
	"testing"
	"testing/synctest"
)

func TestEachCheckIsOneDecision(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		limit := perSecond("g", ScopeGlobal, 1, 10)
		admitted(t, l, 30, Bucket{Limit: limit})
		decisions := l.Decisions()
		if decisions["redis"] == 0 || decisions["local"] != 0 {
			t.Errorf("decisions are %v", decisions)
		}
		var sum uint64
		for _, n := range decisions {
			sum += n
		}
		if sum != 30 {
			t.Errorf("%d decisions for 30 checks: %v", sum, decisions)
		}
	})
}
