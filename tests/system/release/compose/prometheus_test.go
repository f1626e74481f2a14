package compose

import (
	"encoding/json"
	"fmt"
	"math"
	"net/url"
	"strconv"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// getPrometheus requests a path of the API of Prometheus and decodes the data of the response into v.
func (s *stack) getPrometheus(t testing.TB, path string, v any) {
	t.Helper()
	if s.prometheusURL == "" {
		s.prometheusURL = s.published("prometheus", "9090")
	}
	resp := harness.Request(t, "GET", s.prometheusURL+path, "")
	body := struct{ Data any }{Data: v}
	if err := json.Unmarshal([]byte(resp.Body), &body); err != nil || resp.Status != 200 {
		t.Fatalf("Prometheus responds to %s with status %d: %s", path, resp.Status, resp.Body)
	}
}

// query returns the values of an expression, summed by instance. It leaves out NaN.
func (s *stack) query(t testing.TB, expr string) map[string]float64 {
	t.Helper()
	var data struct {
		Result []struct {
			Metric map[string]string
			Value  [2]any
		}
	}
	s.getPrometheus(t, "/api/v1/query?query="+url.QueryEscape(expr), &data)

	values := map[string]float64{}
	for _, r := range data.Result {
		value, err := strconv.ParseFloat(fmt.Sprint(r.Value[1]), 64)
		if err != nil {
			t.Fatalf("%s has the value %v: %v", expr, r.Value[1], err)
		}
		if !math.IsNaN(value) {
			values[r.Metric["instance"]] += value
		}
	}
	return values
}

// sum adds up the values of all instances in the result of [stack.query].
func sum(values map[string]float64) float64 {
	var total float64
	for _, v := range values {
		total += v
	}
	return total
}

// hasExemplars reports whether Prometheus has stored trace ids with a metric.
func (s *stack) hasExemplars(t *testing.T, metric string) bool {
	t.Helper()
	var data []struct {
		Exemplars []struct{ Labels map[string]string }
	}
	now := time.Now()
	lastHour := fmt.Sprintf("start=%d&end=%d", now.Add(-time.Hour).Unix(), now.Unix()+1)
	s.getPrometheus(t, "/api/v1/query_exemplars?query="+metric+"&"+lastHour, &data)

	for _, series := range data {
		for _, e := range series.Exemplars {
			if len(e.Labels["trace_id"]) == 32 {
				return true
			}
		}
	}
	return false
}

// failedRules returns the rules that Prometheus could not evaluate, and the number of all rules.
func (s *stack) failedRules(t *testing.T) (failed []string, total int) {
	t.Helper()
	var data struct {
		Groups []struct {
			Rules []struct{ Name, Health, LastError string }
		}
	}
	s.getPrometheus(t, "/api/v1/rules", &data)

	for _, g := range data.Groups {
		for _, r := range g.Rules {
			total++
			if r.Health != "ok" {
				failed = append(failed, fmt.Sprintf("%s is %s: %s", r.Name, r.Health, r.LastError))
			}
		}
	}
	return failed, total
}
