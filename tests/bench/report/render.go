package main

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/tests/bench/results"
)

// Names under which the experiments record their measurements.
const (
	fullLoad, constantRate = "full load", "constant rate"
	plain, everythingOn    = "gateway", "gateway, everything on"
	cpu, throughput, p99   = "CPU per request, µs", "requests/s", "p99, ms"

	healthy, outage = "leases, ", "Redis killed, " // followed by "even" or "skewed"

	tripleLoad             = "3 × load"
	protected, unprotected = "gateway, `overload`", "gateway, defaults"
)

var (
	proxies = []string{
		"nginx", "haproxy", "Caddy", "Traefik", plain, "nginx with Lua, one limit", "Traefik, one limit", everythingOn,
	}
	overloadSetups = []line{
		{name: unprotected, color: gray},
		{name: "nginx, `max_conns=5`", color: green},
		{name: "haproxy, `maxconn 5`", color: orange},
		{name: "gateway, fixed limits", color: skyBlue},
		{name: protected, color: blue},
	}
)

// render returns the contents of all generated files by their paths. If measurements are missing, it returns an error
// as well as the files, which then have gaps.
func render() (map[string]string, error) {
	runs, err := load(dataFile)
	if err != nil {
		return nil, err
	}
	r := &report{runs: runs}
	var warning, stamp string
	for _, run := range runs {
		if run.Quick {
			const text = "Quick test run: these numbers are meaningless."
			warning, stamp = "**"+text+"**\n\n", label(imageWidth-8, 14, "end", text)
		}
	}
	files := map[string]string{
		"docs/images/proxies.svg":  image(stamp + r.proxiesPlot()),
		"docs/images/accuracy.svg": image(stamp + r.accuracyPlot()),
		"docs/images/overload.svg": image(stamp + r.overloadPlot()),
	}
	for path, sections := range map[string]map[string]string{
		"README.md": {"benchmarks": warning + r.summary()},
		"docs/concepts/benchmarks.md": {
			"conditions": warning + r.conditions(), "requests": r.requests(), "workloads": r.workloads(),
			"accuracy": r.accuracy(), "faults": r.faults(), "overload": r.overload(),
		},
	} {
		document, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		files[path] = string(document)
		for name, text := range sections {
			if files[path], err = results.Replace(files[path], name, text); err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
		}
	}
	if slices.Sort(r.missing); len(r.missing) > 0 {
		return files, fmt.Errorf("%s lacks:\n%s", dataFile, strings.Join(slices.Compact(r.missing), "\n"))
	}
	return files, nil
}

// report turns measurements into tables and plots.
type report struct {
	runs    map[string]run
	missing []string // keys that were not found
}

// values returns a measurement, or a single NaN if it is missing.
func (r *report) values(names ...string) []float64 {
	key := results.Key(names...)
	for _, run := range r.runs {
		if values := run.Values[key]; len(values) > 0 {
			return values
		}
	}
	r.missing = append(r.missing, key)
	return []float64{math.NaN()}
}

func (r *report) median(names ...string) float64 { return results.Quartiles(r.values(names...)).Median }

func (r *report) number(names ...string) string { return results.Number(r.median(names...)) }

func (r *report) summary() string {
	speed := func(proxy string) string {
		return fmt.Sprintf("%s requests/s, p99 %s ms at full load",
			r.number(fullLoad, proxy, throughput), r.number(fullLoad, proxy, p99))
	}
	var others []string
	for _, proxy := range proxies[:slices.Index(proxies, plain)] {
		others = append(others, proxy+" "+r.number(fullLoad, proxy, cpu))
	}
	const restart = "rolling restart"
	return results.Header("Benchmark", "Result") +
		results.Row("One core, plain proxy", speed(plain)) +
		results.Row("One core, with JWT, three rate limits, access log and tracing", speed(everythingOn)) +
		results.Row("CPU per request, plain proxy", r.number(fullLoad, plain, cpu)+" µs ("+strings.Join(others, ", ")+")") +
		results.Row("Three nodes share a limit of "+r.number(healthy+"even", "limit")+" requests/s, evenly loaded",
			r.admitted("even")+" of the limit admitted; "+r.admittedInOutage("even")+" with Redis down") +
		results.Row("Rolling restart under load",
			r.number(restart, "failed or lost")+" of "+r.number(restart, "requests")+" requests failed") +
		results.Row(
			fmt.Sprintf("%s requests/s to an upstream that can serve %s",
				r.number(tripleLoad, protected, "sent"), r.number(tripleLoad, protected, "capacity")),
			fmt.Sprintf("%.0f requests/s succeed with overload protection, %.0f without",
				r.median(tripleLoad, protected, "goodput"), r.median(tripleLoad, unprotected, "goodput")))
}

// conditions says when and where the parts were measured. After the first part, it only lists those that differ.
func (r *report) conditions() string {
	describe := func(run run) string {
		return fmt.Sprintf("on %s at commit %s, on %s, with\n%s.\n", run.Date, run.Commit, run.Machine, run.Versions)
	}
	first := describe(r.runs[parts[0].name])
	text := "Measured " + first
	for _, p := range parts {
		run, found := r.runs[p.name]
		if found && describe(run) != first {
			text += "The `" + p.name + "` part was measured " + describe(run)
		}
		if run.Failed {
			text += "The `" + p.name + "` part did not pass all of its checks in this run.\n"
		}
	}
	return text
}

func (r *report) requests() string {
	atRate := " at " + r.number(constantRate, throughput) + "/s, ms"
	text := results.Header("Proxy", "Requests/s", cpu, "p99 at full load, ms", "p50"+atRate, "p99"+atRate, "Memory, MiB")
	for _, p := range proxies {
		text += results.Row(p, r.number(fullLoad, p, throughput), r.number(fullLoad, p, cpu), r.number(fullLoad, p, p99),
			r.number(constantRate, p, "p50, ms"), r.number(constantRate, p, p99), r.number(fullLoad, p, "memory, MiB"))
	}
	return text
}

func (r *report) proxiesPlot() string {
	var cost, latency []bar
	for _, proxy := range proxies {
		color := gray
		if proxy == plain || proxy == everythingOn {
			color = skyBlue
		}
		cost = append(cost, bar{proxy, color, results.Quartiles(r.values(fullLoad, proxy, cpu))})
		latency = append(latency, bar{"", color, results.Quartiles(r.values(constantRate, proxy, p99))})
	}
	return panel{"CPU per request at full load, µs", 190, 270}.bars(cost) +
		panel{"p99 latency at " + r.number(constantRate, throughput) + " requests/s, ms", 530, 270}.bars(latency) +
		label(190, imageHeight-14, "start", "Shorter is better. Bars are medians; lines span the middle half of the rounds.")
}

func (r *report) workloads() string {
	columns := []string{plain, "nginx", "haproxy", "Caddy", "Traefik", "nginx, large buffers"}
	row := func(scenario, metric string, measured []string) string {
		cells := make([]string, 1+len(columns))
		cells[0] = scenario + ": " + metric
		for i, proxy := range measured {
			cells[1+i] = r.number(scenario, proxy, metric)
		}
		return results.Row(cells...)
	}
	return results.Header(append([]string{"Workload"}, columns...)...) +
		row("HTTP/2 over TLS, 1 KiB", cpu, columns[:5]) +
		row("HTTP/2 over TLS, 256 KiB", cpu, columns) +
		row("gRPC", cpu, columns[:2]) +
		row("cache hit, 1 KiB", cpu, columns[:2]) +
		row("server-sent events", "CPU per event, µs", columns) +
		row("download without TLS", "CPU per GiB, ms", columns) +
		row("HTTP/2 upload of 8 MiB, 50 ms round trip", "time, ms", columns)
}

func (r *report) admitted(load string) string {
	return fmt.Sprintf("%.1f%%", 100*r.median(healthy+load, "admitted / (B + R·T)"))
}

func (r *report) admittedInOutage(load string) string {
	return fmt.Sprintf("%.1f%%", 100*r.median(outage+load, "admitted / (R·t), down to up"))
}

func (r *report) accuracy() string {
	text := fmt.Sprintf("The limit is %s requests/s with a burst of %s. Clients send %s requests/s.\n\n",
		r.number(outage+"even", "limit"), r.number(outage+"even", "burst"), r.number(outage+"even", "sent"))
	text += results.Header("Load", "Share of the limit admitted", "With Redis down",
		"Excess requests in the worst second after Redis returns", "5xx responses")
	for _, load := range []string{"even", "skewed"} {
		excess := r.median(outage+load, "1 s excess when Redis returns / B") * r.median(outage+load, "burst")
		text += results.Row(load, r.admitted(load), r.admittedInOutage(load), results.Number(excess),
			results.Number(r.median(healthy+load, "5xx")+r.median(outage+load, "5xx")))
	}
	return text
}

func (r *report) accuracyPlot() string {
	admitted := func(load, color string) line {
		l := line{name: load + " load", color: color, y: r.values(outage+load, "admitted per second")}
		for second := range l.y {
			l.x = append(l.x, float64(second)+0.5)
		}
		return l
	}
	even, limit := admitted("even", blue), r.median(outage+"even", "limit")
	lines := []line{
		{"limit", gray, []float64{0, float64(len(even.x))}, []float64{limit, limit}},
		admitted("skewed", orange),
		even,
		{"Redis is down", "#000", []float64{r.median(outage+"even", "down, s"), r.median(outage+"even", "up, s")}, []float64{0, 0}},
	}
	const title = "Requests admitted per second (the first second includes the burst)"
	return panel{title, 60, 770}.lines("seconds", lines) + legend(lines)
}

func (r *report) faults() string {
	text := results.Header("Event", "Requests", "Failed or lost", "Slowest response, ms")
	for _, f := range []string{"rolling restart", "forty reloads", "node killed"} {
		text += results.Row(f, r.number(f, "requests"), r.number(f, "failed or lost"), r.number(f, "slowest, ms"))
	}
	return text
}

func (r *report) overload() string {
	scenarios := []string{tripleLoad, "the capacity falls to 67/s; 160/s sent", "healthy, but 10 times slower; 300/s sent"}
	text := results.Header(append([]string{"Goodput (success rate of light callers)"}, scenarios...)...)
	for _, setup := range overloadSetups {
		row := []string{setup.name}
		for _, s := range scenarios {
			row = append(row, fmt.Sprintf("%.0f/s (%.1f%%)", r.median(s, setup.name, "goodput"), r.median(s, setup.name, "light")))
		}
		text += results.Row(row...)
	}
	return text
}

func (r *report) overloadPlot() string {
	lines := func(metric string) (all []line) {
		for _, l := range overloadSetups {
			for _, load := range []string{"0.8 × load", "1.1 × load", "1.5 × load", tripleLoad} {
				l.x, l.y = append(l.x, r.median(load, l.name, "sent")), append(l.y, r.median(load, l.name, metric))
			}
			all = append(all, l)
		}
		return all
	}
	sent := "requests/s sent (the upstream can serve " + r.number(tripleLoad, protected, "capacity") + ")"
	return panel{"Goodput: successful requests/s", 50, 350}.lines(sent, lines("goodput")) +
		panel{"Success rate of light callers, %", 480, 350}.lines(sent, lines("light")) + legend(overloadSetups)
}
