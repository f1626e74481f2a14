package integration

import (
	"fmt"
	"net/http"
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

// A quota whose key includes the user belongs to that customer, wherever the user stands in key_by. So its count
// carries over to a new plan, and is kept long enough to be billed.
func TestOrderOfKeysChangesNoQuota(t *testing.T) {
	t.Parallel()
	inBothOrders(t, func(t *testing.T, keyBy string) {
		t.Helper()
		redis := harness.StartRedis(t)
		node := startNodeWithRedis(t, harness.Config{
			Redis: redis.Addr,
			Sections: fmt.Sprintf(`
plans:
  default: {key_by: %[1]s, quota: 5, per: month, strict: true}
  pro: {key_by: %[1]s, quota: 8, per: month, strict: true}
routes:
  - {path: /a, respond: {}, auth_required: true}
`, keyBy),
		})

		admitted := 0
		for _, plan := range []string{"default", "pro"} {
			for range 10 { // more than either quota
				if getAs(t, node, "ann", plan).Status == http.StatusOK {
					admitted++
				}
			}
		}
		if admitted != 8 { // 5 before the upgrade, and 3 after it
			t.Errorf("admitted %d requests before and after an upgrade, want 8", admitted)
		}

		buckets := redis.Client.Keys(t.Context(), "*ann*:count").Val()
		if len(buckets) != 1 {
			t.Fatalf("got the buckets %q, want one", buckets)
		}
		if ttl := redis.Client.TTL(t.Context(), buckets[0]).Val(); ttl < 31*24*time.Hour { // the longest month
			t.Errorf("the usage expires in %s, want it for the whole next month", ttl)
		}
	})
}

// A limit counts by user and project. A user who omits the project is still billed, in a row of its own. A client
// without a token is anonymous, even with a project.
func TestCustomerWithoutAHeaderIsNotAnonymous(t *testing.T) {
	t.Parallel()
	inBothOrders(t, func(t *testing.T, keyBy string) {
		t.Helper()
		limit := "{name: calls, key_by: " + keyBy + ", quota: unlimited, per: month}"
		node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, limit))

		for range 5 {
			node.Get("/a", "Authorization", "Bearer "+harness.Token(t, "ann"), "X-Project", "shop")
		}
		sendRequests(t, node, 20, "ann", noPlan) // without a project
		node.Get("/a", "X-Project", "shop")      // anonymous, so the list below leaves it out

		customers := listUsage(t, node, "anonymous=false")
		rows := customers.Callers
		if len(rows) != 2 || rows[0].Used != 20 || rows[1].Used != 5 {
			t.Fatalf("got %s, want 20 and 5 requests of ann", customers)
		}

		// The key of the row without a project can be looked up.
		body := expectAdmin(t, node, "GET /limits/calls?key="+rows[0].Key, "", 200)
		expectContains(t, "the first row", body, `"used": 20`)
	})
}
