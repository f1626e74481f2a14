//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
)

// scenario is something that clients do. All proxies are measured with it in turn.
type scenario struct {
	figures []figure
	proxies []proxy
	rounds  int
	measure func(p proxy) []float64 // returns a value for each figure
}

// figure is a row of a table. Less is better.
type figure struct {
	name        string
	comparisons []comparison
}

// comparison is the ratio of the figures of two proxies.
type comparison struct {
	of, to string
	most   float64 // 0: there is no target
}

// besideNginx returns the only figure of a scenario in which the gateway just forwards.
func besideNginx(name string, most float64) []figure {
	return []figure{{name, []comparison{{nameBare, nameNginx, most}, {nameBare, nameTunedNginx, 0}}}}
}

// transfers returns the scenarios with large bodies, event streams and distant clients.
func transfers(tb testing.TB, env *benchenv.Env) []scenario {
	content := env.WithUpstream(startContentServer(tb))
	cert := env.Certificate()
	plain, encrypted, small := startForwarders(tb, content, nil), startForwarders(tb, content, cert), startForwarders(tb, env, cert)
	plain = append(plain, startIfInstalled(content, nameTunedNginx, nginx(content, nil, largeBuffers))...)
	encrypted = append(encrypted, startIfInstalled(content, nameTunedNginx, nginx(content, cert, largeBuffers))...)
	one := func(measure func(testing.TB, proxy) float64) func(proxy) []float64 {
		return func(p proxy) []float64 { return []float64{measure(tb, p)} }
	}
	return []scenario{
		{besideNginx("HTTP/2 over TLS, 1 KiB: CPU per response, µs", 1.2), small, 5, one(responsesOverTLS(1 << 10))},
		{besideNginx("HTTP/2 over TLS, 64 KiB: CPU per response, µs", 0.7), encrypted, 5, one(responsesOverTLS(64 << 10))},
		{besideNginx("HTTP/2 over TLS, 256 KiB: CPU per response, µs", 0.6), encrypted, 5, one(responsesOverTLS(256 << 10))},
		{besideNginx("event streams: CPU per event, µs", 0), plain, 5, one(receiveEvents)},
		{besideNginx("download without TLS: CPU per GiB, ms", 0), plain, 5, one(download)},
		{besideNginx("small request beside a download: p50, ms", 0.25), encrypted, 3, one(requestBesideDownload)},
		{besideNginx("upload of 8 MiB, round trip 50 ms: time, ms", 0), encrypted, 1, one(uploadFromFarAway)}, // round trips hardly vary
	}
}

// smallRequests returns the scenarios with responses of 1 KiB over HTTP/1.1. before is the binary of an earlier gateway, or empty.
func smallRequests(tb testing.TB, env *benchenv.Env, before string) []scenario {
	full := proxy{nameFull, env.StartGateway(benchenv.Gateway{}), true}
	proxies := append(slices.Concat(startForwarders(tb, env, nil), startIfInstalled(env, nameLua, nginxWithLua(env))), full)
	if before != "" {
		proxies = append(proxies, proxy{nameBefore, env.StartGateway(benchenv.Gateway{Binary: before}), true})
	}
	others := []comparison{{nameFull, nameNginx, 0}, {nameFull, nameLua, 0}, {nameFull, nameBefore, 0}}
	rate := 0.3 * full.measure(tb, 2*duration().Seconds(), 0).PerSecond
	partial := fmt.Sprintf("30 %% load (%.0f/s): ", rate)
	return []scenario{
		{
			[]figure{{partial + "CPU per request, µs", others}, {partial + "p50, ms", others}, {partial + "p99, ms", others}},
			proxies, 9,
			func(p proxy) []float64 {
				m := p.measure(tb, 4*duration().Seconds(), rate) // in one second, a single pause of 10 ms decides the p99
				return []float64{m.cpu, benchenv.Milliseconds(m.P50), benchenv.Milliseconds(m.P99)}
			},
		},
		{
			[]figure{{"full load: CPU per request, µs", others}},
			proxies, 9,
			func(p proxy) []float64 { return []float64{p.measure(tb, duration().Seconds(), 0).cpu} },
		},
	}
}

// row is a figure with its values: for each proxy, one per round.
type row struct {
	figure
	values map[string][]float64
}

func (s scenario) run(tb testing.TB) []row {
	var rows []row
	for _, f := range s.figures {
		rows = append(rows, row{f, map[string][]float64{}})
	}
	proxies := slices.Clone(s.proxies)
	for range roundsOr(s.rounds) {
		for _, p := range proxies {
			for i, value := range s.measure(p) {
				rows[i].values[p.name] = append(rows[i].values[p.name], value)
			}
		}
		slices.Reverse(proxies) // so that none is always first
	}
	tb.Logf("measured %s", s.figures[0].name)
	return rows
}

// compareScenarios returns the tables of a quiet and of a busy core, and the targets that the gateway has missed.
func compareScenarios(tb testing.TB, env *benchenv.Env, before string) (text string, missed []string) {
	for _, core := range []string{"quiet", "busy"} {
		if core == "busy" {
			defer env.KeepCoreBusy()()
		}
		scenarios := slices.Concat(transfers(tb, env), smallRequests(tb, env, before))
		var rows []row
		for _, s := range scenarios {
			if slices.ContainsFunc(s.figures, func(f figure) bool { return strings.Contains(f.name, *only) }) {
				rows = append(rows, s.run(tb)...)
			}
		}
		for _, s := range scenarios {
			stopAll(s.proxies)
		}
		ratios, misses := ratioTable(rows)
		text += fmt.Sprintf("\n**On a %s core**\n\n%s\n%s", core, medianTable(rows), ratios)
		for _, miss := range misses {
			missed = append(missed, core+" core, "+miss)
		}
		if *quick {
			break
		}
	}
	return text, missed
}

// medianTable has a column for each proxy. A cell is empty if its proxy was not measured.
func medianTable(rows []row) string {
	names := []string{nameNginx, nameTunedNginx, nameHAProxy, nameCaddy, nameBareTraefik, nameBare, nameLua, nameFull}
	var b strings.Builder
	fmt.Fprintf(&b, "| median | %s |\n|---|%s\n", strings.Join(names, " | "), strings.Repeat("---|", len(names)))
	for _, r := range rows {
		b.WriteString("| " + r.name + " |")
		for _, name := range names {
			if values := r.values[name]; len(values) > 0 {
				b.WriteString(" " + threeDigits(benchenv.Quartiles(values).Median))
			}
			b.WriteString(" |")
		}
		b.WriteString("\n")
	}
	return b.String()
}

func threeDigits(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

// ratioTable compares proxies within each round, because the machine affects both.
func ratioTable(rows []row) (table string, missed []string) {
	table = "| | of | beside | ratio (quartiles) | target |\n|---|---|---|---|---|\n"
	for _, r := range rows {
		for _, c := range r.comparisons {
			var ratios []float64
			for round, other := range r.values[c.to] {
				ratios = append(ratios, r.values[c.of][round]/other)
			}
			if len(ratios) == 0 {
				continue // not installed
			}
			ratio, target := benchenv.Quartiles(ratios), ""
			if c.most > 0 {
				target = fmt.Sprintf("≤ %.2f", c.most)
			}
			if c.most > 0 && ratio.Median > c.most {
				missed = append(missed, fmt.Sprintf("%s: %.3f × %s, target %s", r.name, ratio.Median, c.to, target))
				target += ", missed"
			}
			table += fmt.Sprintf("| %s | %s | %s | %s | %s |\n", r.name, c.of, c.to, ratio.Format("%.2f"), target)
		}
	}
	return table, missed
}
