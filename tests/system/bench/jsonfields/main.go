//go:build linux

// Command jsonfields measures the CPU time that the gateway needs to read fields of a JSON body.
//
//	go run -C tests/system ./bench/jsonfields [-binary FILE] [-quick]
//
// One process serves two routes with the same limits: /json finds the model in the body, and /head in a header. Both
// get the same requests in short alternating turns, so that a change in the speed of the machine affects them alike.
// It needs nginx and redis-server, and takes about 40 seconds.
package main

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	// The paths have the same length, so that the requests do too.
	jsonPath   = "/json"
	headerPath = "/head"

	users = 100
	turn  = 200 * time.Millisecond
)

// languageModelRoutes has limits that are never reached. The rate is strict, as a realistic 60 a minute is by default.
// Requests ask for a large model, so that both limits apply on both routes.
const languageModelRoutes = `
routes:
  - path: /json
    auth_required: true
    require: {json: {model: [small, "large-*"]}}
    upstreams:
      - {url: "${SMALL}"}
      - {url: "${UPSTREAM}", if_json: {model: "large-*"}}
    rate_limit:
      - {key_by: [user, "json:model"], rate: 600000, per: minute, strict: true}
      - name: json
        key_by: user
        if_json: {model: "large-*"}
        quota: 1000000000
        per: month
        cost: 1000
        cost_from: llm_tokens
  - path: /head
    auth_required: true
    upstream: "${UPSTREAM}"
    rate_limit:
      - {key_by: [user, "header:X-Model"], rate: 600000, per: minute, strict: true}
      - {name: head, key_by: user, quota: 1000000000, per: month, cost: 1000, cost_from: llm_tokens}
`

const bareRoutes = `
defaults: {upstream: "${UPSTREAM}", max_body_bytes: 8192}
routes:
  - {path: /json, rate_limit: [{key_by: "json:model", rps: 100000}]}
  - {path: /head, rate_limit: [{key_by: "header:X-Model", rps: 100000}]}
`

// largeBodyRoutes needs authentication, because only then can a route read JSON bodies above 64 KiB.
const largeBodyRoutes = `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /json, rate_limit: [{key_by: [user, "json:model"], rps: 100000}]}
  - {path: /head, rate_limit: [{key_by: [user, "header:X-Model"], rps: 100000}]}
`

// experiment is one run of the command.
type experiment struct {
	tb     testing.TB
	env    *benchenv.Env
	report *results.Report
	binary string
	rounds int // with a body of 2 KiB; each has a turn for each route
}

func main() {
	binary := flag.String("binary", "", "`file` of the gateway to measure; empty: build it")
	quick := flag.Bool("quick", false, "only check that the experiment works")
	flag.Parse()

	benchenv.Main(func(tb testing.TB) {
		e := &experiment{
			tb:     tb,
			env:    benchenv.Start(tb),
			report: &results.Report{Progress: os.Stdout},
			binary: *binary,
			rounds: 30,
		}
		if *quick {
			e.rounds = 3
		}

		e.report.AddParagraph("The gateway's CPU time on %s. Each cell is the median of the rounds, with its "+
			"quartiles in parentheses.", results.Machine())
		e.measureRequests()
		e.measureBytes()
	})
}

// measureRequests reports the CPU time per request for a body of 2 KiB.
func (e *experiment) measureRequests() {
	small := e.startModel()
	large := e.startModel()
	body := benchenv.ChatRequest(2 << 10)

	e.report.BeginTable("route, with a body of 2 KiB", results.AlignRight("by header, µs"),
		results.AlignRight("by JSON, µs"), results.AlignRight("ratio"))
	for _, scenario := range []struct{ name, routes, redis string }{
		{"language model: JWT, Redis, rate and quota", languageModelRoutes, e.env.Redis.Addr},
		{"bare: one local limit", bareRoutes, ""},
	} {
		routes := strings.ReplaceAll(scenario.routes, "${SMALL}", small)
		gateway := e.startGateway(harness.Config{Redis: scenario.redis, Upstream: large, Sections: routes})

		requests := map[string][][]byte{}
		for user := range users {
			authorization := ""
			if strings.Contains(routes, "auth_required") {
				authorization = "Authorization: Bearer " + harness.Token(e.tb, fmt.Sprint("user-", user)) + "\r\n"
			}
			for _, path := range []string{jsonPath, headerPath} {
				requests[path] = append(requests[path], fmt.Appendf(nil, "POST %s HTTP/1.1\r\nHost: gateway\r\n%s"+
					"Content-Type: application/json\r\nX-Model: large-1\r\nContent-Length: %d\r\n\r\n%s",
					path, authorization, len(body), body))
			}
		}

		cost := compare(gateway, e.rounds, func(path string) int {
			next := benchenv.InTurn(requests[path])
			return benchenv.Load{Addrs: []string{gateway.Addr}, Duration: turn, Request: next}.Run(e.tb).Requests
		})
		e.report.AddRow(scenario.name, cost.byHeader.format(1000), cost.byJSON.format(1000), cost.ratio.format(1))

		if late := gateway.Node.Metrics().LateChecks(); scenario.redis != "" && late > 0 {
			e.tb.Errorf("%s: %v checks did not get a reply from Redis in time, want none", scenario.name, late)
		}
		gateway.Kill()
	}
}

// measureBytes reports the CPU time per byte for large bodies. If the time is linear, that does not grow with the size.
func (e *experiment) measureBytes() {
	// nginx would respond before it has read the body.
	upstream := harness.StartUpstream(e.tb)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, benchenv.ChatCompletion)
	})
	gateway := e.startGateway(harness.Config{Upstream: upstream.URL, Sections: largeBodyRoutes})
	client := (*harness.Client)(testutil.Client)
	headers := []string{
		"Authorization", "Bearer " + harness.Token(e.tb, "ann"),
		"Content-Type", "application/json",
		"X-Model", "large-1",
	}

	e.report.BeginTable("body", results.AlignRight("by header, ns per byte"),
		results.AlignRight("by JSON, ns per byte"), results.AlignRight("by JSON, relative to 64 KiB"))
	var smallest float64
	for _, size := range []int{64 << 10, 256 << 10, 1 << 20, 4 << 20} {
		body := benchenv.ChatRequest(size)

		cost := compare(gateway, e.rounds/3, func(path string) int {
			const bytesPerTurn = 16 << 20
			for range bytesPerTurn / size {
				response, err := client.Send(e.tb.Context(), http.MethodPost, gateway.Node.URL(path), body, headers...)
				if err != nil || response.Status != http.StatusOK {
					e.tb.Fatalf("%s, %d bytes: got status %d and error %v, want 200", path, size, response.Status, err)
				}
			}
			return bytesPerTurn
		})

		perByte := results.Quartiles(cost.byJSON).Median
		if smallest == 0 {
			smallest = perByte
		}
		e.report.AddRow(fmt.Sprint(size>>10, " KiB"), cost.byHeader.format(1), cost.byJSON.format(1),
			fmt.Sprintf("%.2f", perByte/smallest))
	}
}

// startModel starts an nginx that responds with a chat completion, and returns its URL.
func (e *experiment) startModel() string {
	addr := e.env.Addr()
	location := "location / { default_type application/json; return 200 '" + benchenv.ChatCompletion + "'; }"
	command := e.env.Nginx(addr, location)
	harness.StartServer(e.tb, exec.Command(command[0], command[1:]...)).WaitForPort(e.tb, addr)
	return "http://" + addr
}

// startGateway starts a gateway, and checks that only its JSON route reads the body.
func (e *experiment) startGateway(config harness.Config) *benchenv.Proxy {
	config.Server = "max_connections_per_client: unlimited"
	gateway := e.env.StartGateway(e.binary, config)
	if config.Redis != "" {
		harness.WaitForRedis(e.tb, gateway.Node)
	}

	for path, want := range map[string]int{jsonPath: http.StatusBadRequest, headerPath: http.StatusOK} {
		response := harness.Request(e.tb, http.MethodPost, gateway.Node.URL(path), "{",
			"Authorization", "Bearer "+harness.Token(e.tb, "ann"), "Content-Type", "application/json")
		response.CheckStatus(e.tb, "invalid JSON at "+path, want)
	}
	return gateway
}

// series has a value for each round.
type series []float64

func (s series) format(unit float64) string {
	var scaled []float64
	for _, value := range s {
		scaled = append(scaled, value/unit)
	}
	return results.Quartiles(scaled).Format("%.2f")
}

// comparison has the CPU time of the two routes in nanoseconds per request or byte, and their ratio in each round.
type comparison struct{ byHeader, byJSON, ratio series }

// compare lets the routes take turns. send loads a route for one turn, and returns the number of requests or bytes.
func compare(gateway *benchenv.Proxy, rounds int, send func(path string) int) (c comparison) {
	measure := func(path string) float64 {
		before := gateway.CPU()
		count := send(path)
		return float64(gateway.CPU()-before) / float64(count)
	}

	// The first turns open connections and fill pools and caches.
	send(headerPath)
	send(jsonPath)

	for round := range rounds {
		// The order alternates, because a turn can inherit garbage from the previous one.
		var byHeader, byJSON float64
		if round%2 == 0 {
			byHeader = measure(headerPath)
			byJSON = measure(jsonPath)
		} else {
			byJSON = measure(jsonPath)
			byHeader = measure(headerPath)
		}

		c.byHeader = append(c.byHeader, byHeader)
		c.byJSON = append(c.byJSON, byJSON)
		c.ratio = append(c.ratio, byJSON/byHeader)
	}
	return c
}
