//go:build linux

package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	// A million users fill the token cache (64 MiB) and the buckets (24 MiB). Constant eviction makes their hash tables
	// sparse, which adds up to a quarter. Without a memory limit, the heap grows to twice the live data.
	mostUserMiB = (64 + 24) * 1.25 * 2

	quickLimit = 1000 // with -quick no number is larger
)

// cost is what requests cost. Times are in µs per request.
type cost struct {
	benchenv.Latency
	cpu      float64 // of all nodes together
	scripts  float64 // that Redis ran for each request
	redisCPU float64
	mib      float64       // memory of a node
	page     int           // bytes of the metrics page
	scrape   time.Duration // time until the metrics page has arrived
}

func measureRoutes(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	report.AddParagraph("**Routes**")
	measureSizes(tb, env, report, []int{10, 100, 1000, 10_000}, func(s *size, n int) { s.routes = n })
	return nil
}

func measureUsers(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	report.AddParagraph("**Users, each with a JWT and a limit**")
	users := []int{10, 1000, 100_000, 1_000_000}
	few, many := measureSizes(tb, env, report, users, func(s *size, n int) { s.users = n })
	return checkUsers(few, many)
}

func checkUsers(few, many cost) (failed []string) {
	if mib := many.mib - few.mib; mib > mostUserMiB {
		failed = append(failed, fmt.Sprintf("1,000,000 users use %.0f MiB, want ≤ %.0f", mib, mostUserMiB))
	}
	return failed
}

func measureIdle(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	report.AddParagraph("**Idle client connections**")
	measureSizes(tb, env, report, []int{0, 100, 1000, 9000}, func(s *size, n int) { s.idle = n })
	return nil
}

// measureSizes adds a table with a row for each number, and returns the costs in its first and last row.
func measureSizes(
	tb testing.TB, env *benchenv.Env, report *results.Report, numbers []int, set func(s *size, n int),
) (first, last cost) {
	report.BeginTable("", "CPU per request", "Redis scripts per request", "CPU of Redis per request", "p50", "p99",
		"memory of a node", "metrics page")
	for i, n := range numbers {
		if *quick && n > quickLimit {
			break
		}
		s := size{nodes: 1, routes: defaultRoutes, users: defaultUsers, rate: defaultRate}
		set(&s, n)
		last = measureSize(tb, env, s)
		if i == 0 {
			first = last
		}
		report.AddRow(last.row(grouped(n))...)
	}
	return first, last
}

// measureSize measures a new cluster.
func measureSize(tb testing.TB, env *benchenv.Env, s size) cost {
	w := startWorkload(tb, env, s)
	defer w.cluster.Kill()
	for range s.idle {
		defer w.openIdle().Close()
	}
	w.warmUp()
	var costs []cost
	for range 3 { // a disturbance rarely affects two of them
		costs = append(costs, w.measure())
	}
	median := func(metric func(cost) float64) float64 { return results.SpreadOf(costs, metric).Median }
	middle := cost{
		cpu:      median(func(o cost) float64 { return o.cpu }),
		scripts:  median(func(o cost) float64 { return o.scripts }),
		redisCPU: median(func(o cost) float64 { return o.redisCPU }),
		mib:      w.mib(),
		P50:      time.Duration(median(func(o cost) float64 { return float64(o.P50) })),
		P99:      time.Duration(median(func(o cost) float64 { return float64(o.P99) })),
	}
	start := time.Now()
	middle.page = len(w.cluster.Nodes[0].MetricsPage().Body)
	middle.scrape = time.Since(start)
	return middle
}

// measure sends requests at a constant rate.
func (w *workload) measure() cost {
	load := w.load()
	load.Rate, load.Duration = w.size.rate, duration()/3
	cpu := w.cpu()
	redisCPU := w.redisCPU()
	scripts := w.cluster.Redis.Scripts()
	o := cost{Latency: load.Run(w.cluster.TB)}
	requests := float64(o.Requests)
	o.cpu = float64((w.cpu() - cpu).Microseconds()) / requests
	o.redisCPU = (w.redisCPU() - redisCPU) * 1e6 / requests
	o.scripts = float64(w.cluster.Redis.Scripts()-scripts) / requests
	return o
}

// redisCPU returns the processor time that Redis has used, in seconds.
func (w *workload) redisCPU() (seconds float64) {
	info := w.cluster.Redis.Info("cpu")
	for _, key := range []string{"used_cpu_sys:", "used_cpu_user:"} {
		_, rest, _ := strings.Cut(info, key)
		value, _, _ := strings.Cut(rest, "\r\n")
		part, err := strconv.ParseFloat(value, 64)
		if err != nil {
			w.cluster.TB.Fatal(err)
		}
		seconds += part
	}
	return seconds
}

// openIdle opens a connection to the first node and uses it once.
func (w *workload) openIdle() net.Conn {
	conn, err := net.Dial("tcp", w.cluster.Nodes[0].Addr)
	if err != nil {
		w.cluster.TB.Fatalf("cannot open an idle connection: %v", err)
	}
	_, _ = conn.Write(w.load().Request(0)) // a failure also fails the response
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil || resp.StatusCode != http.StatusOK {
		w.cluster.TB.Fatalf("no response on an idle connection: %v, %v", resp, err)
	}
	_ = resp.Body.Close()
	return conn
}

// row returns the cells of a row of [measureSizes].
func (o cost) row(name string) []string {
	return []string{
		name,
		fmt.Sprintf("%.1f µs", o.cpu),
		fmt.Sprintf("%.2f", o.scripts),
		fmt.Sprintf("%.1f µs", o.redisCPU),
		fmt.Sprintf("%.1f ms", benchenv.Milliseconds(o.P50)),
		fmt.Sprintf("%.1f ms", benchenv.Milliseconds(o.P99)),
		fmt.Sprintf("%.0f MiB", o.mib),
		fmt.Sprintf("%s KiB in %.1f ms", grouped(o.page/1024), benchenv.Milliseconds(o.scrape)),
	}
}

// grouped formats a count with thousands separators.
func grouped(n int) string { return results.Number(float64(n)) }
