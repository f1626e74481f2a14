//go:build linux

package main

import (
	"fmt"
	"math"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	rounds        = 13 // each has a turn for each proxy
	turn          = 120 * time.Millisecond
	profileLength = 5 * time.Second
)

// measureCPU reports each feature's CPU time per request, and a summary of the features that nginx has.
func (e *experiment) measureCPU() {
	features := pick(e, "cpu", e.features(), feature.String)
	if len(features) == 0 {
		return
	}

	var compared int
	var worst string
	var worstRatio, sumOfLogs float64
	e.report.BeginTable("CPU per request", results.AlignRight("gateway, µs"), results.AlignRight("nginx, µs"),
		results.AlignRight("ratio (quartiles)"), "nginx")
	for _, f := range features {
		gateway, nginx, ratio := e.compareCPU(f)

		work := "does the same"
		if f.nginxOnlyForwards {
			work = "only forwards"
		}
		e.report.AddRow(f.name, results.Number(gateway), results.Number(nginx), ratio.Format("%.2f"), work)

		if f.nginxOnlyForwards {
			continue
		}
		compared++
		sumOfLogs += math.Log(ratio.Median)
		if ratio.Median > worstRatio {
			worst = f.name
			worstRatio = ratio.Median
		}
	}

	if compared > 1 {
		e.report.BeginTable(fmt.Sprintf("the %d rows in which nginx does the same", compared),
			results.AlignRight("ratio"))
		e.report.AddRow("the worst: "+worst, fmt.Sprintf("%.2f", worstRatio))
		e.report.AddRow("the geometric mean", fmt.Sprintf("%.2f", math.Exp(sumOfLogs/float64(compared))))
	}
}

// compareCPU returns the medians of the CPU time per request in microseconds, and the ratios within the rounds.
func (e *experiment) compareCPU(f feature) (gatewayMicros, nginxMicros float64, ratio results.Spread) {
	gateway := e.startSide(e.env, "gateway", e.startGateway, f)
	nginx := e.startSide(e.env, "nginx", e.startNginx, f)
	sides := []*side{gateway, nginx}
	perTurn := map[*side]int{gateway: gateway.warmUp(), nginx: nginx.warmUp()}

	micros := map[*side][]float64{}
	var ratios []float64
	for round := range e.scaled(rounds) {
		for i := range sides {
			s := sides[(round+i)%len(sides)] // so that neither is always first
			before := s.CPU()
			s.send(perTurn[s])
			micros[s] = append(micros[s], 1e6*(s.CPU()-before).Seconds()/float64(perTurn[s]))
		}
		ratios = append(ratios, micros[gateway][round]/micros[nginx][round])
	}

	if e.profile != "" {
		gateway.WriteProfile(e.profile, profileLength, func() { gateway.send(perTurn[gateway]) })
	}
	gateway.stop()
	nginx.stop()

	median := func(s *side) float64 { return results.Quartiles(micros[s]).Median }
	return median(gateway), median(nginx), results.Quartiles(ratios)
}

// warmUp opens connections and fills pools. It returns the number of requests that take about one turn.
func (s *side) warmUp() int {
	least := 2 * s.feature.concurrency()
	s.send(least)

	for requests := least; ; requests *= 2 {
		start := time.Now()
		s.send(requests)
		if took := time.Since(start); took > turn/2 {
			return max(least, requests*int(turn)/int(took))
		}
	}
}
