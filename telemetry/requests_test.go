package telemetry

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// series returns the lines of the metrics page that begin with a prefix.
func series(tb testing.TB, g prometheus.Gatherer, prefix string) []string {
	tb.Helper()
	_, page, err := Scrape(g, "", "")
	if err != nil {
		tb.Fatal(err)
	}
	var found []string
	for line := range strings.Lines(string(page)) {
		if strings.HasPrefix(line, prefix) {
			found = append(found, strings.TrimSpace(line))
		}
	}
	return found
}

func TestRequestsCount(t *testing.T) {
	t.Parallel()
	f := func(method string, status int, want string) {
		t.Helper()
		t.Run(testutil.CaseName(method), func(t *testing.T) {
			t.Helper()
			reg := prometheus.NewRegistry()
			NewRequests(reg).Route("/users/{id}").Observe(method, status, 3*time.Millisecond, "")
			got := slices.DeleteFunc(series(t, reg, "http_requests_total"), func(line string) bool {
				return strings.HasSuffix(line, `status="5xx"} 0`)
			})
			if len(got) != 1 || got[0] != `http_requests_total{method="`+want+` 1` {
				t.Errorf("got %q", got)
			}
		})
	}
	f("GET", 200, `GET",route="/users/{id}",status="2xx"}`)
	f("HEAD", 304, `HEAD",route="/users/{id}",status="3xx"}`)
	f("POST", 404, `POST",route="/users/{id}",status="4xx"}`)
	f("PUT", 101, `PUT",route="/users/{id}",status="1xx"}`)
	f("PATCH", 599, `PATCH",route="/users/{id}",status="5xx"}`)
	f("DELETE", 0, `DELETE",route="/users/{id}",status="other"}`)
	f("CONNECT", 600, `CONNECT",route="/users/{id}",status="other"}`)
	f("OPTIONS", 204, `OPTIONS",route="/users/{id}",status="2xx"}`)
	f("TRACE", 405, `TRACE",route="/users/{id}",status="4xx"}`)
	f("BREW", 405, `OTHER",route="/users/{id}",status="4xx"}`)
	f("get", 200, `OTHER",route="/users/{id}",status="2xx"}`)
}

func TestErrorsAreZeroBeforeTheFirst(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	route := NewRequests(reg).Route("/a")
	expectAfter := func(status int, want string) {
		t.Helper()
		route.Observe("GET", status, time.Millisecond, "")

		got := series(t, reg, `http_requests_total{method="GET",route="/a",status="5xx"}`)
		if len(got) != 1 || !strings.HasSuffix(got[0], " "+want) {
			t.Errorf("after a %d: got %q, want %s", status, got, want)
		}
	}
	expectAfter(200, "0")
	expectAfter(502, "1")
	expectAfter(404, "1")
}

func TestRequestsDuration(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	r := NewRequests(reg)
	r.Route("/a").Observe(http.MethodGet, 200, 3*time.Millisecond, "")
	r.InFlight().Inc()
	for _, want := range []string{
		`http_request_duration_seconds_bucket{route="/a",le="0.002"} 0`,
		`http_request_duration_seconds_bucket{route="/a",le="0.005"} 1`,
		`http_request_duration_seconds_bucket{route="/a",le="10"} 1`,
		`http_request_duration_seconds_sum{route="/a"} 0.003`,
		`http_requests_in_flight 1`,
	} {
		if len(series(t, reg, want)) != 1 {
			t.Errorf("no %s", want)
		}
	}
}

func TestRouteHasNoSeriesBeforeUse(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	r := NewRequests(reg)
	if first, second := r.Route("/a"), r.Route("/a"); first != second {
		t.Error("one label, two routes")
	}
	if got := series(t, reg, "http_request"); len(got) != 1 { // in flight
		t.Errorf("got %q", got)
	}
}

func TestRetain(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	r := NewRequests(reg)
	kept := r.Route("/kept")
	gone := r.Route("/gone")
	unused := r.Route("/unused")
	kept.Observe("GET", 200, time.Millisecond, "")
	gone.Observe("GET", 200, time.Millisecond, "")
	if deleted := r.Retain(map[string]bool{"/kept": true}); len(deleted) != 2 || slices.Contains(deleted, "/kept") {
		t.Errorf("deleted %q, want the two other routes", deleted)
	}
	// Requests that started before the reload end now. Their series may exist already or not.
	gone.Observe("GET", 200, time.Millisecond, "")
	gone.Observe("GET", 500, time.Millisecond, "")
	unused.Observe("GET", 200, time.Millisecond, "")
	kept.Observe("GET", 200, time.Millisecond, "")
	want := []string{
		`http_requests_total{method="GET",route="/kept",status="2xx"} 2`,
		`http_requests_total{method="GET",route="/kept",status="5xx"} 0`,
	}
	if got := series(t, reg, "http_requests_total"); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
	if got := series(t, reg, "http_request_duration_seconds_count"); len(got) != 1 {
		t.Errorf("got %q", got)
	}
	r.Route("/gone").Observe("GET", 200, time.Millisecond, "")
	if got := series(t, reg, `http_requests_total{method="GET",route="/gone",status="2xx"} 1`); len(got) != 1 {
		t.Errorf("a route that came back: got %q", series(t, reg, "http_requests_total"))
	}
}

func TestRequestsConcurrently(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	r := NewRequests(reg)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 200 {
				r.Route("/a").Observe("GET", 200, time.Millisecond, "")
				r.Route("/b").Observe("GET", 200, time.Millisecond, "")
				r.Retain(map[string]bool{"/a": true})
			}
		})
	}
	wg.Wait()
	if got := series(t, reg, `http_requests_total{method="GET",route="/a",status="2xx"} 1600`); len(got) != 1 {
		t.Errorf("got %q", series(t, reg, "http_requests_total"))
	}
	if got := series(t, reg, `http_requests_total{method="GET",route="/b"`); len(got) != 0 {
		t.Errorf("a retired route is back: %q", got)
	}
}

func TestObserveAllocs(t *testing.T) {
	rt := NewRequests(prometheus.NewRegistry()).Route("/a")
	if n := testing.AllocsPerRun(100, func() { rt.Observe("GET", 200, time.Millisecond, "") }); n > 0 {
		t.Errorf("%g allocations per request", n)
	}
}

func BenchmarkObserve(b *testing.B) {
	rt := NewRequests(prometheus.NewRegistry()).Route("/a")
	b.ReportAllocs()
	for b.Loop() {
		rt.Observe("GET", 200, 3*time.Millisecond, "")
	}
}

func TestBuildInfo(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	RegisterBuildInfo(reg, "v1.2.3", "a26e2f0b2f54", "go1.26")

	const want = `gateway_build_info{commit="a26e2f0b2f54",goversion="go1.26",version="v1.2.3"} 1`
	if got := series(t, reg, want); len(got) != 1 {
		t.Errorf("got %q", series(t, reg, "gateway"))
	}
}

func TestMetricsErrors(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	RegisterBuildInfo(reg, "v1", "unknown", "go1")
	broken := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, _ := reg.Gather()
		return families, errors.New("half of it is missing")
	})

	_, page, err := Scrape(broken, "", "")
	if err == nil || !strings.Contains(err.Error(), "half of it") || page != nil {
		t.Errorf("got %v and %q", err, page)
	}
}

func TestDurationBucketsFitObjectives(t *testing.T) {
	t.Parallel()
	bounds := durationBuckets[:]
	for i, bound := range bounds[1:] {
		if bound > .001 && bound <= .1 && bound > 1.51*bounds[i] {
			t.Errorf("from %g to %g is a step too wide", bounds[i], bound)
		}
	}
	for _, want := range []float64{.001, .01, .1, 120, 600} {
		if !slices.Contains(bounds, want) {
			t.Errorf("no bound at %g", want)
		}
	}
}

func TestExemplar(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	rt := NewRequests(reg).Route("/a")
	rt.Observe("GET", 200, 3*time.Millisecond, testTrace)
	rt.Observe("GET", 200, 30*time.Millisecond, "")

	type testCase struct {
		accept        string
		wantType      string
		wantExemplars int
		wantEOF       bool // the last line is "# EOF"
	}
	f := func(c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(c.accept), func(t *testing.T) {
			t.Helper()
			header, page, err := Scrape(reg, c.accept, "")
			if err != nil {
				t.Fatal(err)
			}

			got := strings.Count(string(page), `# {trace_id="`+testTrace+`"} 0.003`)
			hasType := strings.HasPrefix(header.Get("Content-Type"), c.wantType)
			hasEOF := strings.HasSuffix(string(page), "# EOF\n")
			if !hasType || got != c.wantExemplars || hasEOF != c.wantEOF {
				t.Errorf("%q: %s, %d exemplars in\n%s", c.accept, header.Get("Content-Type"), got, string(page))
			}
		})
	}

	const (
		text = "text/plain; version=0.0.4"
		open = "application/openmetrics-text; version=1.0.0"
	)
	f(testCase{accept: "", wantType: text})
	f(testCase{accept: "*/*", wantType: text})
	f(testCase{accept: "text/html", wantType: text})
	f(testCase{
		accept:   "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited",
		wantType: "application/vnd.google.protobuf",
	})
	f(testCase{
		accept:        "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5",
		wantType:      open,
		wantExemplars: 1,
		wantEOF:       true,
	})
	f(testCase{
		accept: "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6," +
			"text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
		wantType:      open,
		wantExemplars: 1,
		wantEOF:       true,
	})
}
