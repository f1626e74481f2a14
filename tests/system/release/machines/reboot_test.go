package machines

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If systemd stopped Redis together with the node on the same machine, the node could not report its last usage.
func TestRebootOfTheMasterLosesNoUsage(t *testing.T) {
	harness.RequireRelease(t)
	runIsolated(t, "a reboot of one of the three machines", testRebootOfTheMaster)
}

func testRebootOfTheMaster(t *testing.T) {
	// The quota is so large that the nodes report its usage in batches, and that an outage of Redis rejects nobody.
	cluster := deploy(t, "quota: 10000, per: day", harness.QuotasAtNoon("quota: 1000000, per: day"))
	master, replicas := waitForMaster(t, cluster.machines...)

	// Two customers send requests to the machines that stay up. Their HAProxies use all three gateways.
	ctx, stopTraffic := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	for i, customer := range []string{"ann", "bob"} {
		load := harness.Load{
			URLs:  []string{"https://" + replicas[i].address + "/api/" + customer},
			Rate:  20,
			Token: cluster.token(customer),
			TLS:   cluster.clientTLS(),
		}
		traffic.Go(func() {
			results := load.Run(ctx)

			// Bills are trivially exact if nothing is served.
			if served := results.Count(http.StatusOK); served < len(results)/2 {
				t.Errorf("%s got a 200 for %d of %d requests, want most", customer, served, len(results))
			}
		})
	}
	t.Cleanup(traffic.Wait)
	waitForTraffic(t, master)

	// A container boots within a second. A real machine is away so long that the sentinels replace its Redis.
	master.shutDown()
	waitForMaster(t, replicas...)
	master.boot()

	// Its services come back by themselves.
	waitForTraffic(t, master)
	waitForMaster(t, cluster.machines...)
	cluster.waitUntilComplete()
	stopTraffic()
	traffic.Wait()

	// Each customer is billed what the upstream has served. The nodes need about two seconds to report the rest.
	var bills, ledger map[string]int
	var warning string
	exact := harness.Poll(testutil.Timeout, time.Second, func() bool {
		bills, warning = readBills(t, master)
		ledger = cluster.upstream.ledger()
		return maps.Equal(bills, ledger)
	})
	if !exact {
		t.Errorf("the bills are %v, want the upstream's ledger %v", bills, ledger)
	}
	if warning != "" {
		t.Errorf("the bills have the warning %q, want none", warning)
	}
	t.Logf("the upstream has served %v", ledger)
}

// waitForTraffic waits until the gateway on a machine has served another request of each customer.
func waitForTraffic(t *testing.T, m *machine) {
	t.Helper()
	earlier := len(m.gatewayLog())
	testutil.Eventually(t, "the gateway on "+m.address+" serves both customers", func() bool {
		log := m.gatewayLog()[earlier:]
		return strings.Contains(log, "/api/ann") && strings.Contains(log, "/api/bob")
	})
}

// readBills returns how many requests each customer is billed, and why that may be wrong.
func readBills(t *testing.T, m *machine) (bills map[string]int, warning string) {
	t.Helper()
	// A warning makes the command exit with 3.
	m.run("gateway limits usage daily --all --json --admin $ADDRESS:9901 >usage.json || [ $? = 3 ]")
	out := read(t, m.path("/root/usage.json"))

	var usage struct {
		Warning string
		Callers []struct {
			Key  string
			Used int
		}
	}
	if err := json.Unmarshal([]byte(out), &usage); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	bills = map[string]int{}
	for _, caller := range usage.Callers {
		bills[caller.Key] = caller.Used
	}
	return bills, usage.Warning
}
