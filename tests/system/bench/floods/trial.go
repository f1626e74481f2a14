//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	customerRate    = 5                // requests per second
	customerTimeout = 10 * time.Second // a request that takes longer counts as unanswered

	headStart = time.Second // for the flood to open its connections before the customer begins
)

// runTrial sends the customer's requests during one flood. It starts new nodes, so that no flood affects the next one.
func runTrial(tb testing.TB, flood flood, cpuLimit float64) outcome {
	cluster, stop := startCluster(tb, flood.usesTLS, cpuLimit)
	defer stop()

	start := time.Now()
	before := readCounters(cluster)

	flooder := startFlooder(tb, flood, cluster.Addrs())
	defer flooder.Kill()
	harness.Sleep(tb.Context(), headStart)

	requests := runCustomer(tb.Context(), cluster.Addrs(), flood.usesTLS)
	if tb.Context().Err() != nil {
		tb.Fatal("interrupted")
	}
	if flooder.HasExited() && flooder.ExitCode() != 0 {
		tb.Fatalf("%s: the flooder exited with code %d", flood.name, flooder.ExitCode())
	}
	flooder.Kill()

	after := readCounters(cluster)
	return outcome{
		requests:          requests,
		fallbackDecisions: after.fallbackDecisions - before.fallbackDecisions,
		switchesToLocal:   after.switchesToLocal - before.switchesToLocal,
		cores:             (after.cpuSeconds - before.cpuSeconds) / time.Since(start).Seconds(),
	}
}

// startFlooder runs the flood in a child process. In this process, the customer would wait behind its goroutines.
func startFlooder(tb testing.TB, flood flood, nodes []string) *harness.Process {
	self, err := os.Executable()
	if err != nil {
		tb.Fatal(err)
	}

	args := []string{"-flooder", flood.name, "-duration", duration.String(), fmt.Sprint("-quick=", *quick)}
	cmd := exec.Command(self, append(args, nodes...)...)
	cmd.Stderr = os.Stderr
	return harness.Spawn(tb, cmd)
}

// runCustomer sends requests from 127.0.0.1 to the nodes in turn, each on a new connection.
func runCustomer(ctx context.Context, nodes []string, usesTLS bool) harness.Results {
	scheme := "http"
	if usesTLS {
		scheme = "https"
	}
	var urls []string
	for _, node := range nodes {
		urls = append(urls, scheme+"://"+node+"/customer")
	}

	count := max(1, int(duration.Seconds()*customerRate))
	load := harness.Load{
		URLs:           urls,
		Count:          count,
		Rate:           customerRate,
		TLS:            &tls.Config{InsecureSkipVerify: true},
		MaxInFlight:    count, // a slow response must not delay the next request
		NewConnections: true,
	}
	return load.Run(ctx)
}

// outcome is the result of one flood with one CPU limit.
type outcome struct {
	requests          harness.Results // of the customer
	fallbackDecisions int             // limit checks that the nodes decided without Redis, also for the flooder
	switchesToLocal   int             // times that a node switched to local mode
	cores             float64         // CPU seconds per second, of all nodes together
}

func (o outcome) countRequests() (served, refused, unanswered int) {
	for _, request := range o.requests {
		switch {
		case request.Err != nil || request.Took > customerTimeout:
			unanswered++
		case request.Status == http.StatusOK:
			served++
		default:
			refused++
		}
	}
	return served, refused, unanswered
}

func (o outcome) check() error {
	if served, _, _ := o.countRequests(); served != len(o.requests) {
		return fmt.Errorf("%d of the customer's %d requests were served, want all", served, len(o.requests))
	}
	if o.fallbackDecisions > 0 || o.switchesToLocal > 0 {
		return fmt.Errorf("%d fallback decisions and %d switches to local mode, want none",
			o.fallbackDecisions, o.switchesToLocal)
	}
	return nil
}

var columns = []string{
	"flood",
	results.AlignRight("served"),
	results.AlignRight("refused"),
	results.AlignRight("unanswered"),
	results.AlignRight("median"),
	results.AlignRight("slowest"),
	results.AlignRight("fallback decisions"),
	results.AlignRight("switches to local"),
	results.AlignRight("CPU of the nodes"),
}

func (o outcome) cells() []string {
	served, refused, unanswered := o.countRequests()
	latency := results.SpreadOf(o.requests, func(r harness.Result) float64 { return r.Took.Seconds() * 1000 })

	return []string{
		fmt.Sprint(served),
		fmt.Sprint(refused),
		fmt.Sprint(unanswered),
		results.Number(latency.Median) + " ms",
		results.Number(latency.High) + " ms",
		results.Number(float64(o.fallbackDecisions)),
		fmt.Sprint(o.switchesToLocal),
		fmt.Sprintf("%.2f cores", o.cores),
	}
}
