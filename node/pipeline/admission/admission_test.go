package admission

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Built-in endpoints such as /docs have no rate limits, so they may use only a third of max_in_flight.
func TestBuiltinEndpointsLeaveRoomForRoutes(t *testing.T) {
	t.Parallel()
	settings := &routes.Settings{Server: config.Default().Server}
	settings.Server.MaxInFlight = 12
	budgets := NewBudgets(&settings.Server, prometheus.NewRegistry())
	budgets.Configure(&routes.Snapshot{Settings: settings})
	newTicket := func() *Ticket {
		var noClient netip.Addr // so that the limit for one client does not apply
		ticket := &Ticket{}
		ticket.Begin(budgets, settings, noClient)
		return ticket
	}

	// Twenty clients ask for /docs, and do not read their responses.
	var unread []*Ticket
	for range 20 {
		ticket := newTicket()
		err := ticket.AdmitBuiltin()
		if err == nil {
			unread = append(unread, ticket)
		} else if !errors.Is(err, problem.Overloaded) {
			t.Fatal(err)
		}
	}
	if want := 12 / 3; len(unread) != want {
		t.Fatalf("%d responses are open, want %d", len(unread), want)
	}

	// Routes get the other two thirds.
	for i := range 8 { // 12 - 4
		if err := newTicket().Admit(budget.NoUpstream); err != nil {
			t.Fatalf("request %d for a route: %v", i, err)
		}
	}

	// A response that is sent makes room for the next one.
	unread[0].ReleaseInflight()
	if err := newTicket().AdmitBuiltin(); err != nil {
		t.Errorf("after a response was sent: %v", err)
	}
}
