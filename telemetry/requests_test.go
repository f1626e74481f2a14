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

// scrapeLines returns the lines of the metrics page that begin with a prefix.
func scrapeLines(tb testing.TB, g prometheus.Gatherer, prefix string) []string {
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

// Clients can send any method, so only the standard ones may become labels.
func TestRequestsAreCountedByMethodAndStatusClass(t *testing.T) {
	t.Parallel()
	f := func(method string, status int, want string) {
		t.Helper()
		t.Run(testutil.CaseName(method), func(t *testing.T) {
			t.Helper()
			reg := prometheus.NewRegistry()

			NewRequests(reg).Route("/users/{id}").Observe(method, status, 3*time.Millisecond, "")

			// The series of errors exists before the first error.
			got := slices.DeleteFunc(scrapeLines(t, reg, "http_requests_total"), func(line string) bool {
				return strings.HasSuffix(line, `status="5xx"} 0`)
			})
			if len(got) != 1 || got[0] != want {
				t.Errorf("got %q, want only %s", got, want)
			}
		})
	}

	f("GET", 200, `http_requests_total{method="GET",route="/users/{id}",status="2xx"} 1`)
	f("HEAD", 304, `http_requests_total{method="HEAD",route="/users/{id}",status="3xx"} 1`)
	f("POST", 404, `http_requests_total{method="POST",route="/users/{id}",status="4xx"} 1`)
	f("PUT", 101, `http_requests_total{method="PUT",route="/users/{id}",status="1xx"} 1`)
	f("PATCH", 599, `http_requests_total{method="PATCH",route="/users/{id}",status="5xx"} 1`)
	f("DELETE", 0, `http_requests_total{method="DELETE",route="/users/{id}",status="other"} 1`)
	f("CONNECT", 600, `http_requests_total{method="CONNECT",route="/users/{id}",status="other"} 1`)
	f("OPTIONS", 204, `http_requests_total{method="OPTIONS",route="/users/{id}",status="2xx"} 1`)
	f("TRACE", 405, `http_requests_total{method="TRACE",route="/users/{id}",status="4xx"} 1`)
	f("BREW", 405, `http_requests_total{method="OTHER",route="/users/{id}",status="4xx"} 1`)
	f("get", 200, `http_requests_total{method="OTHER",route="/users/{id}",status="2xx"} 1`)
}

// Prometheus's rate() would miss the first error if its series began at 1.
func TestErrorsAreZeroBeforeTheFirst(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	route := NewRequests(reg).Route("/a")

	observeAndExpectErrors := func(status int, want string) {
		t.Helper()
		route.Observe("GET", status, time.Millisecond, "")

		got := scrapeLines(t, reg, `http_requests_total{method="GET",route="/a",status="5xx"}`)
		if len(got) != 1 || !strings.HasSuffix(got[0], " "+want) {
			t.Errorf("after a %d: got %q, want %s", status, got, want)
		}
	}

	observeAndExpectErrors(200, "0")
	observeAndExpectErrors(502, "1")
	observeAndExpectErrors(404, "1") // only a 5xx is an error
}

// The buckets are cumulative: a request of 3 ms counts in each one whose bound is at least that.
func TestDurationAndInFlightAreExported(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	requests := NewRequests(reg)

	requests.Route("/a").Observe(http.MethodGet, 200, 3*time.Millisecond, "")
	requests.InFlight().Inc()

	for _, want := range []string{
		`http_request_duration_seconds_bucket{route="/a",le="0.002"} 0`,
		`http_request_duration_seconds_bucket{route="/a",le="0.005"} 1`,
		`http_request_duration_seconds_bucket{route="/a",le="10"} 1`,
		`http_request_duration_seconds_sum{route="/a"} 0.003`,
		`http_requests_in_flight 1`,
	} {
		if len(scrapeLines(t, reg, want)) != 1 {
			t.Errorf("the metrics lack %s", want)
		}
	}
}

func TestRouteHasNoSeriesBeforeUse(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	requests := NewRequests(reg)

	// Looking a route up, even twice, creates one route and no series.
	if first, second := requests.Route("/a"), requests.Route("/a"); first != second {
		t.Error("the same label gives two different routes")
	}

	if got := scrapeLines(t, reg, "http_request"); len(got) != 1 {
		t.Errorf("got %q, want only http_requests_in_flight", got)
	}
}

func TestRetainDeletesTheSeriesOfRemovedRoutes(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	requests := NewRequests(reg)
	kept := requests.Route("/kept")
	gone := requests.Route("/gone")
	unused := requests.Route("/unused")
	kept.Observe("GET", 200, time.Millisecond, "")
	gone.Observe("GET", 200, time.Millisecond, "")

	deleted := requests.Retain(map[string]bool{"/kept": true})
	if len(deleted) != 2 || slices.Contains(deleted, "/kept") {
		t.Errorf("deleted %q, want the two other routes", deleted)
	}

	// Requests that started before the reload end now. Their series may exist already or not.
	gone.Observe("GET", 200, time.Millisecond, "")
	gone.Observe("GET", 500, time.Millisecond, "")
	unused.Observe("GET", 200, time.Millisecond, "")
	kept.Observe("GET", 200, time.Millisecond, "")

	want := []string{
		`http_requests_total{method="GET",route="/kept",status="2xx"} 2`,
		// The series of errors exists before the first error.
		`http_requests_total{method="GET",route="/kept",status="5xx"} 0`,
	}
	if got := scrapeLines(t, reg, "http_requests_total"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := scrapeLines(t, reg, "http_request_duration_seconds_count"); len(got) != 1 {
		t.Errorf("got %q, want only the histogram of /kept", got)
	}

	// A route that comes back starts at zero.
	requests.Route("/gone").Observe("GET", 200, time.Millisecond, "")
	if got := scrapeLines(t, reg, `http_requests_total{method="GET",route="/gone",status="2xx"} 1`); len(got) != 1 {
		t.Errorf("a route that came back: got %q", scrapeLines(t, reg, "http_requests_total"))
	}
}

func TestRetainIsSafeWhileRequestsAreCounted(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	requests := NewRequests(reg)

	// Route /b is added and removed again and again, while /a stays.
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 200 {
				requests.Route("/a").Observe("GET", 200, time.Millisecond, "")
				requests.Route("/b").Observe("GET", 200, time.Millisecond, "")
				requests.Retain(map[string]bool{"/a": true})
			}
		})
	}
	wg.Wait()

	// No request of /a is lost: 8 goroutines have counted 200 each.
	if got := scrapeLines(t, reg, `http_requests_total{method="GET",route="/a",status="2xx"} 1600`); len(got) != 1 {
		t.Errorf("got %q", scrapeLines(t, reg, "http_requests_total"))
	}
	if got := scrapeLines(t, reg, `http_requests_total{method="GET",route="/b"`); len(got) != 0 {
		t.Errorf("a retired route is back: %q", got)
	}
}

func TestObserveDoesNotAllocate(t *testing.T) {
	route := NewRequests(prometheus.NewRegistry()).Route("/a")
	// The first request creates the series. That is the warm-up call of AllocsPerRun, which does not count.
	if n := testing.AllocsPerRun(100, func() { route.Observe("GET", 200, time.Millisecond, "") }); n > 0 {
		t.Errorf("%g allocations per request", n)
	}
}

func BenchmarkObserve(b *testing.B) {
	route := NewRequests(prometheus.NewRegistry()).Route("/a")
	b.ReportAllocs()
	for b.Loop() {
		route.Observe("GET", 200, 3*time.Millisecond, "")
	}
}

func TestBuildInfo(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	RegisterBuildInfo(reg, "v1.2.3", "a26e2f0b2f54", "go1.26")

	const want = `gateway_build_info{commit="a26e2f0b2f54",goversion="go1.26",version="v1.2.3"} 1`
	if got := scrapeLines(t, reg, want); len(got) != 1 {
		t.Errorf("got %q, want %s", scrapeLines(t, reg, "gateway"), want)
	}
}

func TestScrapeReturnsNoPartialPage(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	RegisterBuildInfo(reg, "v1", "unknown", "go1")
	broken := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, _ := reg.Gather()
		return families, errors.New("half of it is missing")
	})

	_, page, err := Scrape(broken, "", "")
	if err == nil || !strings.Contains(err.Error(), "half of it") || page != nil {
		t.Errorf("got %v and %q, want the error and no page", err, page)
	}
}

// Quantiles are only as exact as their buckets, and an objective needs a bound at its round number of seconds.
func TestDurationBucketsFitObjectives(t *testing.T) {
	t.Parallel()
	bounds := durationBuckets[:]

	// From 1 to 100 ms, each bound is at most 1.5 times the previous one. 1.51 allows for rounding.
	for i := 1; i < len(bounds); i++ {
		previous, bound := bounds[i-1], bounds[i]
		if bound > .001 && bound <= .1 && bound > 1.51*previous {
			t.Errorf("from %g to %g is a step too wide", previous, bound)
		}
	}

	// Round numbers for objectives, from fast responses to streams of minutes.
	for _, want := range []float64{.001, .01, .1, 120, 600} {
		if !slices.Contains(bounds, want) {
			t.Errorf("no bound at %g", want)
		}
	}
}

// The duration of a traced request has its trace ID as an exemplar. Of the text formats, only OpenMetrics shows that.
func TestScrapeNegotiatesTheFormatAndItsExemplars(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	route := NewRequests(reg).Route("/a")
	route.Observe("GET", 200, 3*time.Millisecond, testTrace)
	route.Observe("GET", 200, 30*time.Millisecond, "") // not traced, so without an exemplar

	type testCase struct {
		accept        string
		wantType      string
		wantExemplars int
		wantEOF       bool // the last line is "# EOF"
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.accept), func(t *testing.T) {
			t.Helper()
			header, page, err := Scrape(reg, test.accept, "")
			if err != nil {
				t.Fatal(err)
			}

			if got := header.Get("Content-Type"); !strings.HasPrefix(got, test.wantType) {
				t.Errorf("got the type %s, want %s", got, test.wantType)
			}
			if got := strings.Count(string(page), `# {trace_id="`+testTrace+`"} 0.003`); got != test.wantExemplars {
				t.Errorf("got %d exemplars, want %d:\n%s", got, test.wantExemplars, page)
			}
			if got := strings.HasSuffix(string(page), "# EOF\n"); got != test.wantEOF {
				t.Errorf("the page ends with # EOF: got %t, want %t", got, test.wantEOF)
			}
		})
	}

	const (
		text        = "text/plain; version=0.0.4"
		openMetrics = "application/openmetrics-text; version=1.0.0"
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
		wantType:      openMetrics,
		wantExemplars: 1,
		wantEOF:       true,
	})
	f(testCase{
		accept: "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6," +
			"text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
		wantType:      openMetrics,
		wantExemplars: 1,
		wantEOF:       true,
	})
}
