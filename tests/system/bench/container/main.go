//go:build linux

// Command container runs a gateway with its default limits in a container with 512 MiB, and tries to exhaust its
// memory: it fills the cache, leaves uploads unfinished, and opens event streams until they are refused.
//
//	go run -C tests/system ./bench/container [-binary FILE] [-only HTTP/1.1] [-write FILE]
//
// It fails if the gateway is killed, or if other requests then wait or need more than twice their usual CPU time. With
// -quick it uses few clients and fails only if something does not work. It needs Docker and 20,000 file descriptors.
package main

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

var (
	binary = flag.String("binary", "", "the gateway to measure; default: the one of this working tree")
	quick  = flag.Bool("quick", false, "run briefly, to check that the benchmark works")
	only   = flag.String("only", "", "measure the row of one `protocol`")
	write  = flag.String("write", "", "`file` in which to replace the table")
)

const (
	mostCPU  = 2.0 // times the usual CPU time of a request
	mostWait = time.Second
)

// protocol is how clients connect.
type protocol struct {
	name           string
	isTLS, isHTTP2 bool
	streamsPerConn int
}

func main() {
	flag.Parse()
	benchenv.Main(func(tb testing.TB) {
		if *write != "" && (*only != "" || *quick || *binary != "") {
			tb.Fatal("-write replaces the whole table: leave out -binary, -only and -quick")
		}
		run := results.Begin(tb, *write, "make bench-container")
		env := benchenv.Start(tb)
		if *binary == "" {
			*binary = env.Build("./cmd/gateway")
		}

		report := &results.Report{Progress: os.Stdout}
		report.AddParagraph("%s", run.Conditions)
		report.BeginTable("Clients", "Allocated per stream", "Uploads, streams: tried", "accepted", "Peak memory",
			"CPU per request: usual", "refused", "answered", "Longest wait")
		for _, p := range []protocol{
			{"HTTP/1.1", false, false, 1},
			{"HTTP/1.1 with TLS", true, false, 1},
			{"HTTP/2 with TLS, 1 stream per connection", true, true, 1},
			{"HTTP/2 with TLS, 50 streams per connection", true, true, 50},
		} {
			if *only == "" || *only == p.name {
				report.AddRow(measure(tb, env, p)...)
			}
		}
		run.PublishSections(map[string]string{"container": report.String()})
	})
}

// size returns n, or a small part of it with -quick.
func size(n int) int {
	if *quick {
		return n / 50
	}
	return n
}

// measure runs the experiment for one protocol, and returns the cells of its row.
func measure(tb testing.TB, env *benchenv.Env, p protocol) []string {
	upstream := startUpstream(tb)
	defer upstream.Close()
	g := startContainer(tb, env, upstream.Listener.Addr().String(), p.isTLS)
	defer g.remove()
	c := newClients(tb.Context(), g.url, p)
	defer c.close()

	g.probe(http.StatusOK) // the first requests cost more
	usual, _ := g.probe(http.StatusOK)

	before := g.allocated()
	first := c.openStreams(size(1000))
	perStream := (g.allocated() - before) / float64(len(first))

	c.fillCache(size(400) << 20)
	uploads := size(500)
	streams := size(8000)
	c.beginUploads(uploads)
	accepted := len(first) + len(c.openStreams(streams-len(first)))
	status := http.StatusServiceUnavailable
	if accepted == streams {
		status = http.StatusOK
	}
	refused, refusedWait := g.probe(status)

	for _, stream := range first[:size(200)] {
		stream.Close()
	}
	time.Sleep(6 * time.Second) // the gateway looks for disconnects at least every five seconds
	answered, answeredWait := g.probe(http.StatusOK)

	wait := max(refusedWait, answeredWait)
	if !*quick && (max(refused, answered) > mostCPU*usual || wait > mostWait) {
		tb.Errorf("%s: other requests need too much CPU time or wait too long", p.name)
	}
	return []string{
		p.name,
		fmt.Sprintf("%.0f KiB", perStream/(1<<10)),
		fmt.Sprintf("%d, %d", uploads, streams),
		fmt.Sprintf("%d, %d", c.uploads.Load(), accepted),
		fmt.Sprintf("%.0f MiB", g.peak()/(1<<20)),
		fmt.Sprintf("%.0f µs", usual),
		fmt.Sprintf("%.0f µs", refused),
		fmt.Sprintf("%.0f µs", answered),
		fmt.Sprintf("%d ms", wait.Milliseconds()),
	}
}
