package status

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/overload"
	adaptive "github.com/go-api-gateway-pro/gateway/proxy/overload"
)

func TestOverloadsAreSummedOverMembers(t *testing.T) {
	t.Parallel()
	member := func(callers ...adaptive.CallerStatus) Status {
		upstream := adaptive.Status{Mode: adaptive.Protecting, Limit: 5, Running: 4, Waiting: 10}
		return Status{Overload: []overload.Status{{Upstream: "api:80", Status: upstream, Callers: callers}}}
	}
	alice, bob := adaptive.CallerStatus{Name: "alice", Running: 1, Waiting: 5}, adaptive.CallerStatus{Name: "bob", Waiting: 7}
	got := fmt.Sprint(sumOverloads(map[string]Status{"a": member(bob, alice), "b": member(alice), "c": {}}))
	if want := "[{api:80 protecting 10 8 20 [{alice 2 10} {bob 0 7}]}]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
