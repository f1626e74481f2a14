//go:build linux

package main

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	usualRoutes    = 100
	usualCustomers = 2000
	growth         = 10 // of both numbers, from the usual site to the large one

	routesPerCustomer = 3
)

// operation is a row: a command of the gateway, or a GET on the admin port. Its output must contain a text count times.
type operation struct {
	name  string // the command's arguments, or "GET PATH"
	text  string
	count int
}

// operations returns all rows, with the output that they must have for a site of this size.
func operations(routes, customers int) []operation {
	const customer = "customer-"
	return []operation{
		{"check", fmt.Sprintf("is valid: %d routes", routes), 1},
		{"reload", "runs the configuration of its file", 1},
		{"status", fmt.Sprintf("ok: 1 node, %d routes", routes), 1},
		{"keys list", customer, customers},
		{"keys update customer-1 --scope read", "updated", 1},
		{"limits usage calls", customer, 20},
		{"limits usage calls --all", customer, customers},
		{"limits history calls", customer, customers * routesPerCustomer},
		{"limits history calls key:customer-1", customer, routesPerCustomer},
		{"GET /cluster", `"members"`, 1},
		{"GET /keys?limit=100", `"created_at"`, 100},
		{"GET /limits/calls/usage?top=all", customer, customers},
		{"GET /limits/calls/history", customer, customers * routesPerCustomer},
	}
}

// timeOperations reports how long the command line and the admin API take, and how that grows with the site.
func (e *experiment) timeOperations() {
	routes := e.scaled(usualRoutes)
	customers := e.scaled(usualCustomers)
	all := operations(routes, customers)
	picked := pick(e, "admin", all, func(o operation) string { return o.name })
	if len(picked) == 0 {
		return
	}

	usual := e.startSite(routes, customers, 1)
	defer usual.Kill()
	large := e.startSite(growth*routes, growth*customers, 2)
	defer large.Kill()

	e.report.BeginTable("operation", results.AlignRight(usual.String()+", ms"),
		results.AlignRight(large.String()+", ms"), results.AlignRight("growth"))
	for _, o := range picked {
		var usualMS, largeMS []float64
		for range e.scaled(5) {
			usualMS = append(usualMS, benchenv.Milliseconds(usual.run(o.name)))
			largeMS = append(largeMS, benchenv.Milliseconds(large.run(o.name)))
		}

		before := results.Quartiles(usualMS).Median
		after := results.Quartiles(largeMS).Median
		e.report.AddRow("`"+o.name+"`", results.Number(before), results.Number(after),
			fmt.Sprintf("%.1f", after/before))

		if e.profile != "" {
			large.WriteProfile(e.profile, profileLength, func() { large.run(o.name) })
		}
	}
}

// site is a gateway that sells an API. Each customer has an API key in Redis, and has used a quota today.
type site struct {
	*benchenv.Proxy

	e                 *experiment
	routes, customers int
	reloadSocket      string // the environment variable, as NAME=value
}

func (s *site) String() string {
	return results.Number(float64(s.routes)) + " routes, " + results.Number(float64(s.customers)) + " customers"
}

// startSite starts a site in a Redis database of its own, because a listing scans all keys of its database.
func (e *experiment) startSite(routes, customers, database int) *site {
	const route = `
  - path: "/service-%[1]d/*"
    upstream: "${UPSTREAM}/v%[1]d"
    methods: [GET, POST]
    strip_prefix: "/service-%[1]d"
    issuers: [api_keys]
    auth_required: true
    retry: {attempts: 2}
    rate_limit:
      - {key_by: user, rps: 100}
      - {name: calls, key_by: user, quota: 1000000, per: month, history_days: 400}`

	var sections strings.Builder
	sections.WriteString("routes:")
	for i := range routes {
		fmt.Fprintf(&sections, route, i)
	}

	s := &site{e: e, routes: routes, customers: customers}
	s.reloadSocket = "RELOAD_SOCKET=" + filepath.Join(e.tb.TempDir(), "reload")
	s.Proxy = e.launch(e.env.WithWrapper("env", s.reloadSocket), e.binary, harness.Config{
		Redis:     e.env.Redis.Addr,
		RedisMore: fmt.Sprint("db: ", database),
		Upstream:  "http://" + e.env.Upstream,
		Sections:  sections.String(),
	})

	var requests [][]byte
	for i, key := range s.addKeys() {
		for j := range routesPerCustomer {
			requests = append(requests, fmt.Appendf(nil,
				"GET /service-%d/x HTTP/1.1\r\nHost: gateway\r\nX-API-Key: %s\r\n\r\n", (i+j)%routes, key))
		}
	}
	benchenv.Load{Addrs: []string{s.Addr}, Requests: len(requests), Request: benchenv.InTurn(requests)}.Run(e.tb)
	return s
}

// addKeys adds an API key for each customer, and returns the secrets.
func (s *site) addKeys() []string {
	const workers = 8
	keys := make([]string, s.customers)
	var adding sync.WaitGroup
	for worker := range workers {
		adding.Go(func() {
			for i := worker; i < len(keys); i += workers {
				name := fmt.Sprint("customer-", i)
				keys[i] = benchenv.AddAPIKey(s.e.tb, s.Node.Admin, adminToken, name, `{"tier": "pro"}`)
			}
		})
	}
	adding.Wait()
	return keys
}

// run runs an operation, checks its output, and returns how long it took.
func (s *site) run(name string) time.Duration {
	start := time.Now()
	output := s.outputOf(name)
	took := time.Since(start)

	for _, want := range operations(s.routes, s.customers) {
		if want.name == name && strings.Count(output, want.text) != want.count {
			s.e.tb.Fatalf("%s, with %s: got %q %d times in %.500q, want %d times",
				name, s, want.text, strings.Count(output, want.text), output, want.count)
		}
	}
	return took
}

func (s *site) outputOf(name string) string {
	if path, isRequest := strings.CutPrefix(name, "GET "); isRequest {
		response := s.Node.AdminRequest(http.MethodGet, path, "")
		response.CheckStatus(s.e.tb, name, http.StatusOK)
		return response.Body
	}

	args := strings.Fields(name)
	if name == "check" {
		args = append(args, s.Node.File)
	}
	cmd := exec.CommandContext(s.e.tb.Context(), s.e.binary, args...)
	cmd.Env = []string{"GATEWAY_ADMIN=" + s.Node.Admin, "ADMIN_TOKEN=" + adminToken, s.reloadSocket}
	output, err := cmd.CombinedOutput()
	if err != nil {
		s.e.tb.Fatalf("%s, with %s: %v\n%.500s", name, s, err, output)
	}
	return string(output)
}
