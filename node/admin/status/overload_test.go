package status

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/gate"
	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

func TestOverloadsAreSummedOverMembers(t *testing.T) {
	t.Parallel()
	member := func(callers ...overload.CallerStatus) Status {
		upstream := overload.Status{Mode: overload.Protecting, Limit: 5, Running: 4, Waiting: 10}
		return Status{Overload: []gate.Status{{Upstream: "api:80", Status: upstream, Callers: callers}}}
	}
	alice, bob := overload.CallerStatus{Name: "alice", Running: 1, Waiting: 5}, overload.CallerStatus{Name: "bob", Waiting: 7}
	got := fmt.Sprint(sumOverloads(map[string]Status{"a": member(bob, alice), "b": member(alice), "c": {}}))
	if want := "[{api:80 protecting 10 8 20 [{alice 2 10} {bob 0 7}]}]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
