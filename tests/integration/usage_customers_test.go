package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// inBothOrders runs a test with a key_by of the user and a header, and with the reverse.
func inBothOrders(t *testing.T, test func(t *testing.T, keyBy string)) {
	t.Helper()
	for _, keyBy := range []string{`[user, "header:X-Project"]`, `["header:X-Project", user]`} {
		t.Run(testutil.CaseName(keyBy), func(t *testing.T) {
			t.Parallel()
			test(t, keyBy)
		})
	}
}

func TestOrderOfKeysChangesNoQuota(t *testing.T) {
	t.Parallel()
	inBothOrders(t, func(t *testing.T, keyBy string) {
		t.Helper()
		redis := harness.StartRedis(t)
		n := startCalls(t, harness.Config{
			Redis:  redis.Addr,
			Routes: []string{`path: /a, respond: {}, auth_required: true`},
			More: fmt.Sprintf(`plans:
  default: {key_by: %[1]s, quota: 5, per: month, strict: true}
  pro: {key_by: %[1]s, quota: 8, per: month, strict: true}`, keyBy),
		})

		admitted := 0
		for _, plan := range []string{"default", "pro"} {
			for range 10 {
				if callAs(t, n, "ann", plan, 1).Status == http.StatusOK {
					admitted++
				}
			}
		}
		if admitted != 8 {
			t.Errorf("admitted %d requests before and after an upgrade, want 8", admitted)
		}

		buckets := redis.Client.Keys(t.Context(), "*ann*:count").Val()
		if len(buckets) != 1 {
			t.Fatalf("got the buckets %q, want one", buckets)
		}
		if ttl := redis.Client.TTL(t.Context(), buckets[0]).Val(); ttl < 31*24*time.Hour {
			t.Errorf("the usage expires in %s, want it for the whole next month", ttl)
		}
	})
}

func TestCustomerWithoutAHeaderIsNotAnonymous(t *testing.T) {
	t.Parallel()
	inBothOrders(t, func(t *testing.T, keyBy string) {
		t.Helper()
		n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "key_by: "+keyBy+", quota: unlimited, per: month"))

		for range 5 {
			n.Get("/a", "Authorization", "Bearer "+harness.Token(t, "ann"), "X-Project", "shop")
		}
		callAs(t, n, "ann", "", 20)
		n.Get("/a", "X-Project", "shop")

		customers := listUsage(t, n, "anonymous=false")
		if rows := customers.Callers; len(rows) != 2 || rows[0].Used != 20 || rows[1].Used != 5 {
			t.Fatalf("got %s, want 20 and 5 requests of ann", customers)
		}

		body := expectAdmin(t, n, "GET /limits/calls?key="+customers.Callers[0].Key, "", 200)
		if !strings.Contains(body, `"used": 20`) {
			t.Errorf("got %s for the first row, want 20 used", body)
		}
	})
}
