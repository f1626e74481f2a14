//go:build linux

package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// measureCompression prints the CPU time per compressed response. Levels mean different things in different libraries,
// so nginx gets the level whose output is closest in size to the gateway's output.
func measureCompression(tb testing.TB, env *benchenv.Env) {
	body := benchenv.SampleJSON(1 << 20)
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.FormValue("bytes"))
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(body[:size]) // the client checks what arrives
	}))
	tb.Cleanup(upstream.Close)
	env = env.WithUpstream(upstream.Listener.Addr().String())

	gateway := proxy{
		name: "gateway",
		Proxy: env.StartGateway("", harness.Config{
			Upstream: upstream.URL,
			Sections: `
log: {access: "off"}
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    compress: true
`,
		}),
	}
	var levels []proxy
	for level := 1; level <= 9; level++ {
		settings := fmt.Sprintf("gzip on; gzip_types application/json; gzip_comp_level %d; %s", level, largeBuffers)
		levels = append(levels, startIfInstalled(env, strconv.Itoa(level), nginx(env, nil, settings))...)
	}
	defer stopAll(append(levels, gateway))

	run := results.Begin(tb, "", "go run -C tests/system ./bench/proxies -compress", "nginx")
	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s", run.Conditions)
	report.BeginTable("JSON", "coding", "bytes", "µs", "gzip level of nginx", "bytes", "µs", "CPU relative to nginx")
	for _, size := range []int{4 << 10, 32 << 10, 1 << 20} {
		for _, coding := range []string{"gzip", "zstd"} {
			ours := compressedLoad{gateway, coding, size}
			theirs := compressedLoad{levels[0], "gzip", size}
			output := ours.get(tb)
			distance := func(l compressedLoad) int64 { d := l.get(tb) - output; return max(d, -d) }
			for _, p := range levels[1:] {
				if other := (compressedLoad{p, "gzip", size}); distance(other) < distance(theirs) {
					theirs = other
				}
			}
			var ourCPU, theirCPU, ratios []float64
			for range roundsOr(5) {
				a := ours.cpu(tb)
				b := theirs.cpu(tb)
				ourCPU, theirCPU, ratios = append(ourCPU, a), append(theirCPU, b), append(ratios, a/b)
			}
			report.AddRow(
				fmt.Sprintf("%d KiB", size>>10),
				coding,
				fmt.Sprint(output),
				fmt.Sprintf("%.0f", results.Quartiles(ourCPU).Median),
				theirs.name,
				fmt.Sprint(theirs.get(tb)),
				fmt.Sprintf("%.0f", results.Quartiles(theirCPU).Median),
				results.Quartiles(ratios).Format("%.2f"),
			)
		}
	}
}

// compressedLoad is requests for a body of size bytes.
type compressedLoad struct {
	proxy

	coding string
	size   int
}

// get returns the size of the compressed body.
func (l compressedLoad) get(tb testing.TB) int64 {
	req, err := http.NewRequest(http.MethodGet, fmt.Sprintf("http://%s/route/0/json?bytes=%d", l.Addr, l.size), nil)
	if err != nil {
		tb.Fatal(err)
	}
	req.Header.Set("Accept-Encoding", l.coding)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		tb.Fatal(err)
	}
	defer resp.Body.Close()
	n, err := io.Copy(io.Discard, resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Encoding") != l.coding {
		tb.Fatalf("%s: got %s with %v, %v", l.name, resp.Status, resp.Header, err)
	}
	return n
}

// cpu returns the microseconds of CPU per response.
func (l compressedLoad) cpu(tb testing.TB) float64 {
	responses := 0
	used := l.cpuDuring(func() {
		for end := time.Now().Add(duration()); time.Now().Before(end); responses++ {
			l.get(tb)
		}
	})
	return float64(used.Microseconds()) / float64(responses)
}
