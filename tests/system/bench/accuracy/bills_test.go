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

func billProducts() []product {
	withAOF := []string{"--appendonly", "yes"}
	list := []product{
		{name: "no fault", isQuick: true, run: exactBills(func(*products) {})},
		{name: "a rolling restart", run: exactBills(restartEachNode)},
		{name: "each node crashes", run: billsAfterCrashes},
		{name: "Redis with AOF is killed twice", redisArgs: withAOF, run: exactBills(killRedisTwice)},
		{name: "each shard with AOF is killed", masters: 3, redisArgs: withAOF, run: exactBills(killEachShard)},
		{name: "a Sentinel failover", sentinels: true, run: exactBills(killMaster)},
		{name: "Redis is frozen", run: exactBills(freezeRedis)},
		{name: "a shard is frozen", masters: 3, run: exactBills(freezeRedis)},
		{name: "Redis is unreachable", relays: true, run: exactBills(faultyNetwork(harness.Hang, 1))},
		{name: "all replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, 1))},
		{name: "a third of the replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, .33))},
	}

	strict := []product{
		{name: "each node crashes", run: billsAfterCrashes},
		{name: "a Sentinel failover", sentinels: true, run: exactBills(killMaster)},
		{name: "a third of the replies are lost", relays: true, run: exactBills(faultyNetwork(harness.MidReply, .33))},
	}

	return slices.Concat(
		withQuota(list, "bills: ", "quota: 100000, per: month, strict: false"),
		withQuota(strict, "strict bills: ", "quota: 100000, per: month"),
	)
}

// withQuota gives each experiment the quota, and a prefix for its name.
func withQuota(list []product, prefix, quota string) []product {
	for i := range list {
		list[i].name = prefix + list[i].name
		list[i].load = fmt.Sprintf("100,000 per month, %d/s", billRate)
		list[i].routes = []string{limitRoute("quota", quota)}
	}
	return list
}

func exactBills(fault func(*products)) func(*products) {
	return func(p *products) { p.compareBills(p.serveDuring(fault), 0) }
}

// billsAfterCrashes allows each node to lose a little more than a second of its own requests.
func billsAfterCrashes(p *products) {
	served := p.serveDuring(func(p *products) {
		for i := range size {
			p.Nodes[i].Kill()
			p.StartNode(i)
			time.Sleep(billDelay)
		}
	})
	p.compareBills(served, billRate*11/10)
}

func restartEachNode(p *products) {
	for i := range size {
		p.RestartNode(i)
	}
}

func killRedisTwice(p *products) { killInTurn(p.Redis, p.Redis) }

func killEachShard(p *products) { killInTurn(p.masters...) }

func killInTurn(servers ...*harness.Redis) {
	for _, server := range servers {
		server.Stop()
		time.Sleep(time.Second)
		server.Start()
		time.Sleep(faultTime)
	}
}

func killMaster(p *products) {
	p.Redis.Stop()
	time.Sleep(faultTime)
}

func freezeRedis(p *products) {
	p.Redis.Pause()
	time.Sleep(faultTime)
	p.Redis.Resume()
}

func faultyNetwork(fault harness.Fault, ratio float64) func(*products) {
	return func(p *products) {
		for _, relay := range p.RedisRelays {
			relay.SetFault(fault, ratio)
		}
		time.Sleep(faultTime)
		for _, relay := range p.RedisRelays {
			relay.SetFault(harness.NoFault, 0)
		}
	}
}

// serveDuring sends requests before, during and after a fault. It returns how many reached the upstream, by caller.
func (p *products) serveDuring(fault func(*products)) (served map[string]int) {
	var mu sync.Mutex
	served = map[string]int{}
	p.upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		served[r.Header.Get("X-Caller")]++
	})

	load := harness.Load{Rate: billRate, Failover: true}
	for _, addr := range p.addrs {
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
	ctx, stop := context.WithCancel(p.TB.Context())
	defer stop()
	sending.Go(func() { load.Run(ctx) })

	time.Sleep(billDelay)
	fault(p)
	p.WaitForRedis()
	time.Sleep(time.Second)
	return served
}

// compareBills adds rows for the requests that were billed but not served, and served but not billed.
func (p *products) compareBills(served map[string]int, mostUnbilled int) {
	time.Sleep(billDelay)

	var list struct {
		Callers []struct {
			Key  string
			Used int
		}
	}
	resp := p.Nodes[0].AdminRequest(http.MethodGet, "/limits/quota/usage?top=all", "")
	if resp.Status != http.StatusOK {
		p.TB.Fatalf("cannot list the usage: %s", resp.Body)
	}
	resp.JSON(p.TB, &list)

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
		p.TB.Fatalf("only %d requests were served", total)
	}

	p.count("billed, but not served", overbilled, 0, 0)
	p.addRow("served, but not billed", float64(unbilled), 0, float64(mostUnbilled), "%d of %d", unbilled, total)
}
