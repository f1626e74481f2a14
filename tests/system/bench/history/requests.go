//go:build linux

package main

import (
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	activeCustomers = 1000 // they send the requests

	// longestRedisTimeoutMS keeps a busy machine from deciding requests without Redis, which would be cheaper.
	longestRedisTimeoutMS = 1000
)

// scenario is a kind of quota under a kind of load.
type scenario struct {
	name     string
	isStrict bool
	rate     float64 // requests per second; 0: as many as possible
	rounds   int
	turn     time.Duration
}

// variant is a gateway with a quota, and what it has used in each round.
type variant struct {
	name     string
	binary   string
	settings string // of the quota
	models   []string

	gateway *benchenv.Proxy
	next    func(int) []byte

	nodeMicros, redisMicros []float64 // CPU time per request
	requests, scripts       int
}

// measureRequests reports the CPU time and the calls to Redis per request.
func (e *experiment) measureRequests() {
	e.report.BeginTable("load", "quota", results.AlignRight("gateway, µs"), results.AlignRight("Redis, µs"),
		results.AlignRight("sum, relative"), results.AlignRight("scripts per request"))

	for _, s := range []scenario{
		{name: "strict, 2,000/s", isStrict: true, rate: 2000, rounds: 16, turn: 250 * time.Millisecond},
		{name: "strict, saturated", isStrict: true, rounds: 24, turn: 200 * time.Millisecond},
		{name: "`strict: false`, saturated", rounds: 8, turn: time.Second},
	} {
		variants := e.startVariants(s)
		for round := range e.scaled(s.rounds) {
			for i := range variants {
				e.takeTurn(s, variants[(round+i)%len(variants)])
			}
		}

		for _, v := range variants {
			e.report.AddRow(append([]string{s.name}, v.cells(variants[0])...)...)
			if late := v.gateway.Node.Metrics().LateChecks(); late > 0 {
				e.tb.Errorf("%s, %s: %v checks got no reply from Redis in time, want none", s.name, v.name, late)
			}
			v.gateway.Kill()
		}
	}
}

// startVariants returns warm gateways. The first one is the baseline.
func (e *experiment) startVariants(s scenario) []*variant {
	const withSplit = `history_days: 400, split_by: "header:X-Model"`
	variants := []*variant{
		{name: "without a history", binary: e.binary},
		{name: "`history_days`", binary: e.binary, settings: "history_days: 400", models: []string{""}},
		{name: "also `split_by`", binary: e.binary, settings: withSplit, models: models(3)},
	}
	if e.against != "" {
		variants = append(variants, &variant{name: "without a history, other build", binary: e.against})
	}

	e.flushRedis()
	today := time.Now().UTC()
	for i, v := range variants {
		name := fmt.Sprint("calls", i)

		// Redis searches a small hash from its start, so the last day of a month is the slowest. Play that day.
		if v.models != nil {
			earlier := month{name: today.Format(monthLayout), firstDay: dayNumber(today) - 30, days: 30}
			e.store(name, activeCustomers, []month{earlier}, v.models)
		}

		settings := fmt.Sprintf("strict: %t, %s", s.isStrict, v.settings)
		v.gateway = e.startGateway(v.binary, name, settings, longestRedisTimeoutMS)
		v.next = e.requestsOf(activeCustomers)

		const rowsOfADay = 3 * 3 // routes and models
		warmUp := benchenv.Load{Addrs: []string{v.gateway.Addr}, Request: v.next}
		warmUp.Requests = e.scaled(rowsOfADay * activeCustomers)
		warmUp.Run(e.tb)
	}
	s.waitForSync()
	return variants
}

// waitForSync waits until the gateways have reported what they have admitted without Redis, which they do each second.
func (s scenario) waitForSync() {
	if !s.isStrict {
		time.Sleep(1200 * time.Millisecond)
	}
}

// takeTurn loads one gateway, and records what that has used.
func (e *experiment) takeTurn(s scenario, v *variant) {
	scriptsBefore := e.env.Redis.Scripts()
	nodeBefore := v.gateway.CPU()
	redisBefore := e.env.RedisCPU()

	load := benchenv.Load{Addrs: []string{v.gateway.Addr}, Rate: s.rate, Duration: s.turn, Request: v.next}
	requests := load.Run(e.tb).Requests
	s.waitForSync()

	microsEach := func(used time.Duration) float64 { return 1e6 * used.Seconds() / float64(requests) }
	v.nodeMicros = append(v.nodeMicros, microsEach(v.gateway.CPU()-nodeBefore))
	v.redisMicros = append(v.redisMicros, microsEach(e.env.RedisCPU()-redisBefore))
	v.scripts += e.env.Redis.Scripts() - scriptsBefore
	v.requests += requests
}

// cells returns the variant's part of a row. Each round is compared with the same round of the baseline.
func (v *variant) cells(baseline *variant) []string {
	var ratios []float64
	for i := range v.nodeMicros {
		ratios = append(ratios, (v.nodeMicros[i]+v.redisMicros[i])/(baseline.nodeMicros[i]+baseline.redisMicros[i]))
	}

	return []string{
		v.name,
		results.Number(results.Quartiles(v.nodeMicros).Median),
		results.Number(results.Quartiles(v.redisMicros).Median),
		results.Quartiles(ratios).Format("%.2f"),
		fmt.Sprintf("%.2f", float64(v.scripts)/float64(v.requests)),
	}
}
