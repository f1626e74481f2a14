package node

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
)

// quotaOnOrders describes a quota on the path /orders.
func quotaOnOrders(defaultID string) []quotaid.Quota {
	q := quotaid.Quota{DefaultID: defaultID, Per: "month"}
	q.Traits.AddPaths("/orders")
	return []quotaid.Quota{q}
}

func TestHungDiskDoesNotBlockTheIDsOfQuotas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int32
		recovered := make(chan struct{})
		defer close(recovered)
		hang := func(...state.Record) error {
			writes.Add(1)
			<-recovered
			return nil
		}
		ids := &quotaIDs{write: hang, now: time.Now, saver: state.NewSaver(), isInformed: true}
		ids.record(ids.resolve(quotaOnOrders("first")))

		expectWait := func(ctx context.Context, want time.Duration) {
			t.Helper()
			start := time.Now()
			if err := ids.save(ctx); err == nil || time.Since(start) != want {
				t.Errorf("got %v after %v, want an error after %v", err, time.Since(start), want)
			}
		}
		expectWait(t.Context(), state.WriteTimeout) // for its own write
		expectWait(t.Context(), state.WriteTimeout) // for the earlier one

		shutdown, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		expectWait(shutdown, time.Second)

		if got := writes.Load(); got != 1 {
			t.Errorf("%d writes hang, want 1", got)
		}
	})
}

// The scan for counts can fail for a long time. Edits must keep their counts meanwhile, but no guess may be stored.
func TestIDsOfQuotasStayAGuessWithAnEmptyTable(t *testing.T) {
	ids := &quotaIDs{now: time.Now}
	ids.merge(quotaid.Table{})
	ids.record(ids.resolve(quotaOnOrders("first")))

	edited, err := ids.assign(quotaOnOrders("edited"))

	if err != nil || !edited.isGuess || edited.quotas[0].ID != "first" {
		t.Errorf("got %+v and %v, want a guess with the first ID", edited, err)
	}
	if len(ids.table.Quotas) > 0 {
		t.Errorf("got the table %s, want an empty one", ids.table.Encode())
	}
}
