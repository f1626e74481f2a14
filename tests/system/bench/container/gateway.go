//go:build linux

package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const token = "the-token-of-the-container-benchmark"

// container is a running gateway.
type container struct {
	tb             testing.TB
	id, url, admin string
	client         *http.Client // for probes. Its connections are older than the load, like a load balancer's
}

func startContainer(tb testing.TB, env *benchenv.Env, upstream string, isTLS bool) *container {
	addr := env.Addr()
	admin := env.Addr()
	g := &container{
		tb:    tb,
		url:   "http://" + addr,
		admin: "http://" + admin,
		client: &http.Client{
			Timeout: 30 * time.Second,
			Transport: &http.Transport{
				MaxIdleConnsPerHost: probers,
				TLSClientConfig:     &tls.Config{InsecureSkipVerify: true},
			},
		},
	}
	certificate := env.Certificate()
	serverTLS := "off"
	if isTLS {
		g.url = "https://" + addr
		serverTLS = "{cert_file: /cert.pem, key_file: /key.pem}"
	}
	port := func(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }
	config := env.File("container.yaml", fmt.Sprintf(`
server: {host: 127.0.0.1, port: %s, tls: %s, builtin: {metrics: admin}}
admin: {port: %s, token: %s}
log: {access: off}
routes:
  - {path: /small, upstream: "http://%s"}
  - {path: "/cached/*", upstream: "http://%[6]s", cache: {ttl_s: 3600}}
  - {path: /upload, upstream: "http://%[6]s", retry: {attempts: 2}}
  - {path: /events, upstream: "http://%[6]s"}
`, port(addr), serverTLS, port(admin), token, env.Upstream, upstream))
	// Any image can run the static binary. The tests use this one anyway.
	g.id = g.docker("run", "--detach",
		"--memory", "512m", "--memory-swap", "512m", "--cpuset-cpus", "0", "--network", "host", "--user", "0",
		"-v", *binary+":/gateway", "-v", config+":/config/gateway.yaml",
		"-v", certificate.File+":/cert.pem", "-v", certificate.KeyFile+":/key.pem",
		"--entrypoint", "/gateway", "redis:7-alpine", "run", "/config/gateway.yaml")
	tb.Cleanup(g.remove)
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if status, _ := g.get("/ready"); status == http.StatusOK {
			return g
		} else if time.Since(start) > time.Minute {
			g.fail("the gateway does not start")
		}
	}
}

func (g *container) docker(args ...string) string {
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		g.tb.Fatalf("docker %s: %v: %s", args[0], err, out)
	}
	return strings.TrimSpace(string(out))
}

func (g *container) remove() { _ = exec.Command("docker", "rm", "--force", g.id).Run() } // it may be gone already

func (g *container) fail(why any) {
	g.tb.Fatalf("%v; killed for lack of memory: %s\n%s", why, g.docker("inspect", "-f", "{{.State.OOMKilled}}", g.id),
		g.docker("logs", "--tail", "5", g.id))
}

func (g *container) get(path string) (status int, err error) {
	resp, err := g.client.Get(g.url + path)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

// number returns the number that follows a text on a page of the admin port.
func (g *container) number(path, before string) float64 {
	req, _ := http.NewRequestWithContext(g.tb.Context(), http.MethodGet, g.admin+path, http.NoBody) // the URL is valid
	req.Header.Set("Authorization", "Bearer "+token)
	resp, err := g.client.Do(req)
	if err != nil {
		g.fail(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil {
		g.fail(err)
	}
	return g.find(page, before)
}

func (g *container) find(text []byte, before string) float64 {
	match := regexp.MustCompile(`(?m)^` + before + `\s*([0-9.e+]+)`).FindSubmatch(text)
	if match == nil {
		g.fail(fmt.Sprintf("%q is missing in %.200q", before, text))
	}
	n, _ := strconv.ParseFloat(string(match[1]), 64) // it has matched
	return n
}

// allocated returns the bytes of the heap and the stacks, after two garbage collections have emptied the pools.
func (g *container) allocated() float64 {
	const heap = "/debug/pprof/heap?gc=1&debug=1"
	stacks := g.number(heap, "# Stack =")
	return stacks + g.number(heap, "# HeapAlloc =")
}

// peak returns the most resident memory that the gateway has had, in bytes.
func (g *container) peak() float64 {
	status, err := os.ReadFile("/proc/" + g.docker("inspect", "-f", "{{.State.Pid}}", g.id) + "/status")
	if err != nil {
		g.fail(err)
	}
	return g.find(status, "VmHWM:") * (1 << 10)
}

const (
	probers    = 10
	probePause = probers * time.Second / 3000 // 3,000 requests/s
)

// probe sends small requests for ten seconds, which must all get one status. It returns the CPU time of the gateway per
// request in µs, and the longest wait.
func (g *container) probe(wantStatus int) (cpu float64, longest time.Duration) {
	var all sync.WaitGroup
	var mu sync.Mutex
	var failure any
	each := size(3000)
	before := g.number("/metrics", "process_cpu_seconds_total")
	for range probers {
		all.Go(func() {
			tick := time.NewTicker(probePause)
			defer tick.Stop()
			for range each {
				<-tick.C
				start := time.Now()
				status, err := g.get("/small")
				mu.Lock()
				if longest = max(longest, time.Since(start)); status != wantStatus {
					failure = fmt.Sprintf("a small request got %d and %v, want %d", status, err, wantStatus)
				}
				hasFailed := failure != nil
				mu.Unlock()
				if hasFailed {
					return
				}
			}
		})
	}
	all.Wait()
	if failure != nil {
		g.fail(failure)
	}
	return (g.number("/metrics", "process_cpu_seconds_total") - before) * 1e6 / float64(probers*each), longest
}
