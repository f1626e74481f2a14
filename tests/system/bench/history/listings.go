//go:build linux

package main

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	defaultRedisTimeoutMS = 50
	rateDuringExports     = 1000 // requests per second
)

// lineCounter discards what is written to it. JSON and CSV both have a line for each row, and a first line without one.
type lineCounter struct{ lines, bytes int }

func (c *lineCounter) Write(text []byte) (int, error) {
	c.lines += bytes.Count(text, []byte("\n"))
	c.bytes += len(text)
	return len(text), nil
}

// download reads a history from the admin API, checks that it has all rows, and returns its size in bytes.
func (e *experiment) download(gateway *benchenv.Proxy, query string, wantRows int) int {
	client := harness.Client{Timeout: time.Minute}
	response, err := client.Open(e.tb.Context(), http.MethodGet,
		"http://"+gateway.Node.Admin+"/limits/calls/history?"+query, "", "Authorization", "Bearer "+adminToken)
	if err != nil {
		e.tb.Errorf("%s: %v", query, err)
		return 0
	}
	defer response.Body.Close()

	var body lineCounter
	if _, err := io.Copy(&body, response.Body); err != nil || body.lines != 1+wantRows {
		e.tb.Errorf("%s: got status %d, %d rows and error %v, want %d rows",
			query, response.StatusCode, body.lines-1, err, wantRows)
	}
	return body.bytes
}

// measureOneYear reports how long it takes to list the last 365 days of a customer, among those of all others.
func (e *experiment) measureOneYear() {
	gateway := e.startGateway(e.binary, "calls", "history_days: 400", defaultRedisTimeoutMS)
	defer gateway.Kill()

	today := time.Now().UTC()
	from := today.AddDate(0, 0, -364).Format(time.DateOnly)
	to := today.Format(time.DateOnly)
	rows := 365 * len(routes())

	byAPI := func(key string) { e.download(gateway, "key="+key+"&from="+from+"&to="+to, rows) }
	byCommand := func(key string) {
		var output lineCounter
		args := []string{"limits", "history", "calls", key, "--from", from, "--to", to}
		cmd := exec.CommandContext(e.tb.Context(), e.binary, args...)
		cmd.Env = []string{"GATEWAY_ADMIN=" + gateway.Node.Admin, "ADMIN_TOKEN=" + adminToken}
		cmd.Stdout = &output
		if err := cmd.Run(); err != nil || output.lines != 1+rows {
			e.tb.Fatalf("%s: got %d rows and error %v, want %d rows", cmd, output.lines-1, err, rows)
		}
	}

	e.report.BeginTable(fmt.Sprintf("one customer's year, %s rows", results.Number(float64(rows))),
		results.AlignRight("median, ms"), results.AlignRight("slowest, ms"),
		results.AlignRight("CPU of gateway and Redis, ms"))
	for _, way := range []struct {
		name string
		list func(key string)
	}{
		{"admin API", byAPI},
		{"`gateway limits history`", byCommand},
	} {
		var took []time.Duration
		cpuBefore := gateway.CPU() + e.env.RedisCPU()
		for i := range e.scaled(40) {
			start := time.Now()
			way.list(customer(i))
			took = append(took, time.Since(start))
		}
		cpuEach := (gateway.CPU() + e.env.RedisCPU() - cpuBefore) / time.Duration(len(took))

		spread := results.SpreadOf(took, benchenv.Milliseconds)
		e.report.AddRow(way.name, results.Number(spread.Median), results.Number(spread.High), formatMS(cpuEach))
	}
}

// measureExports reports what an export of everybody's last month takes, and what it does to requests.
func (e *experiment) measureExports() {
	today := time.Now().UTC()
	lastDay := today.AddDate(0, 0, -today.Day())
	rows := e.scaled(allCustomers) * lastDay.Day() * len(routes())
	export := func(gateway *benchenv.Proxy, format string) int {
		return e.download(gateway, "to="+lastDay.Format(time.DateOnly)+"&format="+format, rows)
	}

	e.report.BeginTable(fmt.Sprintf("everybody's month, %s rows", results.Number(float64(rows))),
		results.AlignRight("size, MiB"), results.AlignRight("time, ms"), results.AlignRight("gateway's CPU, ms"),
		results.AlignRight("Redis's CPU, ms"), results.AlignRight("growth of the gateway's peak memory, MiB"))
	for _, format := range []string{"json", "csv"} {
		gateway := e.startGateway(e.binary, "calls", "history_days: 400", defaultRedisTimeoutMS)
		memoryBefore := gateway.PeakMiB()
		nodeBefore := gateway.CPU()
		redisBefore := e.env.RedisCPU()
		start := time.Now()

		size := export(gateway, format)

		e.report.AddRow(format, results.Number(float64(size)/(1<<20)), formatMS(time.Since(start)),
			formatMS(gateway.CPU()-nodeBefore), formatMS(e.env.RedisCPU()-redisBefore),
			results.Number(gateway.PeakMiB()-memoryBefore))
		gateway.Kill()
	}

	e.measureDelays(export)
}

// measureDelays reports the latency of requests with a strict quota, while one export follows the other.
func (e *experiment) measureDelays(export func(gateway *benchenv.Proxy, format string) int) {
	gateway := e.startGateway(e.binary, "calls", "history_days: 400", defaultRedisTimeoutMS)
	defer gateway.Kill()

	load := benchenv.Load{
		Addrs:    []string{gateway.Addr},
		Rate:     rateDuringExports,
		Requests: e.scaled(2 * rateDuringExports),
		Request:  e.requestsOf(activeCustomers),
	}
	load.Run(e.tb) // opens connections and fills caches

	const none = "none"
	formats := []string{none, "json", "csv"}
	latencies := map[string][]benchenv.Latency{}
	lateChecks := map[string]float64{}
	for range e.scaled(3) {
		for _, format := range formats {
			lateBefore := gateway.Node.Metrics().LateChecks()

			var isOver atomic.Bool
			var exporting sync.WaitGroup
			exporting.Go(func() {
				for format != none && !isOver.Load() {
					export(gateway, format)
				}
			})
			latencies[format] = append(latencies[format], load.Run(e.tb))
			isOver.Store(true)
			exporting.Wait()

			lateChecks[format] += gateway.Node.Metrics().LateChecks() - lateBefore
		}
	}

	e.report.BeginTable("export beside 1,000 requests/s", results.AlignRight("p50, ms"), results.AlignRight("p99, ms"),
		results.AlignRight("max, ms"), results.AlignRight("checks that missed Redis"))
	for _, format := range formats {
		cell := func(metric func(benchenv.Latency) time.Duration) string {
			inMS := func(l benchenv.Latency) float64 { return benchenv.Milliseconds(metric(l)) }
			return results.SpreadOf(latencies[format], inMS).Format("%.1f")
		}
		e.report.AddRow(format,
			cell(func(l benchenv.Latency) time.Duration { return l.P50 }),
			cell(func(l benchenv.Latency) time.Duration { return l.P99 }),
			cell(func(l benchenv.Latency) time.Duration { return l.Max }),
			fmt.Sprintf("%.0f", lateChecks[format]))
	}
}

func formatMS(d time.Duration) string { return results.Number(benchenv.Milliseconds(d)) }
