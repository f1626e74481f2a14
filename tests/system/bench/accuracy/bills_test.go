package accuracy

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The experiments in this file compare each caller's bill with what the upstream has counted.

const (
	billRate = 300 // requests per second, on all nodes together
	// billDelay is how long after a request its bill must be exact.
	billDelay = 2 * time.Second
	// faultTime is long enough for all nodes to notice an outage.
	faultTime = 5 * time.Second
)

// billExperiments send a steady load through a fault, and compare the bills afterwards. The quota is never used up.
func billExperiments() []experiment {
	withAOF := []string{"--appendonly", "yes"}
	list := []experiment{
		{name: "no fault", isQuick: true, run: exactBills(func(*testbed) {})},
		{name: "a rolling restart", run: exactBills(restartEachNode)},
		// With write-behind, each node may lose a little more than a second of its own requests.
		{name: "each node crashes", run: billsAfterCrashes(billRate * 11 / 10)},
		{name: "Redis with AOF is killed twice", redisArgs: withAOF, run: exactBills(killRedisTwice)},
		{name: "each shard with AOF is killed", masters: 3, redisArgs: withAOF, run: exactBills(killEachShard)},
		{name: "a Sentinel failover", sentinels: true, run: exactBills(killMaster)},
		{name: "Redis is frozen", run: exactBills(freezeRedis)},
		{name: "a shard is frozen", masters: 3, run: exactBills(freezeRedis)},
		{name: "Redis is unreachable", relays: true, run: exactBills(faultyNetwork(harness.Hang, 1))},
		{name: "all replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, 1))},
		{name: "a third of the replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, .33))},
	}

	strict := []experiment{
		{name: "each node crashes", run: billsAfterCrashes(0)},
		{name: "a Sentinel failover", sentinels: true, run: exactBills(killMaster)},
		{name: "a third of the replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, .33))},
	}

	const leasedQuota = `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 100000, per: month, strict: false}]
`
	const strictQuota = `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 100000, per: month}]
`
	return slices.Concat(
		withConfig(list, "bills: ", leasedQuota),
		withConfig(strict, "strict bills: ", strictQuota),
	)
}

// withConfig gives each experiment the configuration, and a prefix for its name.
func withConfig(list []experiment, prefix, config string) []experiment {
	for i := range list {
		list[i].name = prefix + list[i].name
		list[i].load = fmt.Sprintf("100,000 per month, %d/s", billRate)
		list[i].config = config
	}
	return list
}

// exactBills returns an experiment in which every served request must be billed exactly once, despite the fault.
func exactBills(fault func(*testbed)) func(*testbed) {
	return func(bed *testbed) { bed.compareBills(bed.serveDuring(fault), 0) }
}

// billsAfterCrashes returns an experiment that kills each node in turn, and may leave this many requests unbilled.
func billsAfterCrashes(mostUnbilled int) func(*testbed) {
	return func(bed *testbed) { bed.compareBills(bed.serveDuring(killEachNode), mostUnbilled) }
}

func killEachNode(bed *testbed) {
	for i := range size {
		bed.Nodes[i].Kill()
		bed.StartNode(i)
		time.Sleep(billDelay)
	}
}

func restartEachNode(bed *testbed) {
	for i := range size {
		bed.RestartNode(i)
	}
}

func killRedisTwice(bed *testbed) { killInTurn(bed.Redis, bed.Redis) }

func killEachShard(bed *testbed) { killInTurn(bed.masters...) }

// killInTurn kills each server for a second, and gives the nodes time to return to it.
func killInTurn(servers ...*harness.Redis) {
	for _, server := range servers {
		server.Stop()
		time.Sleep(time.Second)
		server.Start()
		time.Sleep(faultTime)
	}
}

// killMaster kills Redis for good, so that the sentinels promote its replica.
func killMaster(bed *testbed) {
	bed.Redis.Stop()
	time.Sleep(faultTime)
}

// freezeRedis pauses Redis, or the first master of a Redis Cluster, for faultTime.
func freezeRedis(bed *testbed) {
	bed.Redis.Pause()
	time.Sleep(faultTime)
	bed.Redis.Resume()
}

// faultyNetwork returns a fault that affects this ratio of the replies of Redis for faultTime.
func faultyNetwork(fault harness.Fault, ratio float64) func(*testbed) {
	return func(bed *testbed) {
		for _, relay := range bed.RedisRelays {
			relay.SetFault(fault, ratio)
		}
		time.Sleep(faultTime)
		for _, relay := range bed.RedisRelays {
			relay.SetFault(harness.NoFault, 0)
		}
	}
}

// serveDuring sends requests before, during and after a fault. It returns how many reached the upstream, by caller.
func (bed *testbed) serveDuring(fault func(*testbed)) (served map[string]int) {
	var mu sync.Mutex
	served = map[string]int{}
	bed.upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		served[r.Header.Get("X-Caller")]++
	})

	load := harness.Load{Rate: billRate, Failover: true}
	for _, addr := range bed.addrs {
		load.URLs = append(load.URLs, "http://"+addr+"/quota")
	}
	load.Prepare = func(i int, req *http.Request) {
		caller := fmt.Sprint("regular ", i%50)
		if i%50 == 0 {
			caller = fmt.Sprint("only once ", i)
		}
		req.Header.Set("X-Caller", caller)
	}

	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, stop := context.WithCancel(bed.TB.Context())
	defer stop()
	sending.Go(func() { load.Run(ctx) })

	time.Sleep(billDelay)
	fault(bed)
	bed.WaitForRedis()
	time.Sleep(time.Second)
	return served
}

// compareBills adds rows for the requests that were billed but not served, and served but not billed.
func (bed *testbed) compareBills(served map[string]int, mostUnbilled int) {
	time.Sleep(billDelay)

	var list struct {
		Callers []struct {
			Key  string
			Used int
		}
	}
	resp := bed.Nodes[0].AdminRequest(http.MethodGet, "/limits/quota/usage?top=all", "")
	if resp.Status != http.StatusOK {
		bed.TB.Fatalf("cannot list the usage: %s", resp.Body)
	}
	resp.JSON(bed.TB, &list)

	var total, overbilled, unbilled int
	billed := map[string]int{}
	for _, caller := range list.Callers {
		billed[caller.Key] = caller.Used
		overbilled += max(caller.Used-served[caller.Key], 0)
	}
	for caller, requests := range served {
		total += requests
		unbilled += max(requests-billed[caller], 0)
	}
	if total < billRate {
		bed.TB.Fatalf("only %d requests were served", total)
	}

	bed.addCount("billed, but not served", overbilled, exactly(0))
	bed.addRow("served, but not billed",
		float64(unbilled), within(0, float64(mostUnbilled)), "%d of %d", unbilled, total)
}
