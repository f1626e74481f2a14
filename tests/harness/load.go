package harness

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxInFlight = 32          // unless set in the load
	loadTimeout = time.Minute // of one request
)

// Load sends requests at a steady rate, however long the responses take.
type Load struct {
	Method string   // empty: GET; requests with other methods have a short body
	URLs   []string // used round-robin
	Count  int      // number of requests; 0: until the context ends
	Rate   int      // requests per second
	Token  string   // bearer token; empty: none

	TLS *tls.Config // for https:// URLs; nil: the default

	MaxInFlight    int  // requests at the same time; 0: 32. Further ones have to wait and are sent late
	RandomGaps     bool // as between independent clients (a Poisson process), instead of even gaps
	NewConnections bool // each request opens a connection
	Failover       bool // a request without a response is sent to the next URL, as by a load balancer

	Prepare    func(i int, req *http.Request)                // may change request i, from 0; nil: nothing to change
	OnResponse func(i int, resp *http.Response, body string) // receives each complete response, if not nil
}

// Result is the outcome of one request.
type Result struct {
	URL    string
	Late   time.Duration // from the scheduled time to Sent
	Sent   time.Time
	Took   time.Duration // until the last byte of the response
	Status int           // 0: no complete response
	Err    error         // why there is no response
}

// Results has one entry for each request, in the order in which they were sent.
type Results []Result

// Run sends the requests and returns when each has its result. When ctx ends, it sends no more.
// Prepare and OnResponse are called concurrently.
func (l Load) Run(ctx context.Context) Results {
	inFlight := make(chan struct{}, cmp.Or(l.MaxInFlight, maxInFlight))
	client := &http.Client{
		Timeout: loadTimeout,
		Transport: &http.Transport{
			MaxIdleConnsPerHost: cap(inFlight),
			TLSClientConfig:     l.TLS,
			DisableKeepAlives:   l.NewConnections,
			// nginx closes a connection without a request after 10 s. A POST that is sent at that moment would fail.
			IdleConnTimeout: 5 * time.Second,
		},
	}
	defer client.CloseIdleConnections()
	random := rand.New(rand.NewPCG(uint64(l.Rate), 1)) // the same gaps in every run
	var sent []*Result
	var requests sync.WaitGroup
	for due := time.Now(); l.Count == 0 || len(sent) < l.Count; due = due.Add(l.gap(random)) {
		if !Sleep(ctx, time.Until(due)) {
			break
		}
		i := len(sent)
		result := &Result{}
		sent = append(sent, result)
		inFlight <- struct{}{}
		requests.Go(func() {
			defer func() { <-inFlight }()
			result.Sent = time.Now()
			result.Late = result.Sent.Sub(due)
			l.send(client, i, result)
			result.Took = time.Since(result.Sent)
		})
	}
	requests.Wait()
	results := make(Results, len(sent))
	for i, result := range sent {
		results[i] = *result
	}
	return results
}

// gap returns the time until the next request. Random gaps make a Poisson process.
func (l Load) gap(random *rand.Rand) time.Duration {
	gap := time.Second / time.Duration(l.Rate)
	if l.RandomGaps {
		return time.Duration(random.ExpFloat64() * float64(gap))
	}
	return gap
}

// send fills in everything but the times.
func (l Load) send(client *http.Client, i int, result *Result) {
	attempts := 1
	if l.Failover {
		attempts = len(l.URLs)
	}
	for attempt := range attempts {
		result.URL = l.URLs[(i+attempt)%len(l.URLs)]
		result.Status, result.Err = l.try(client, i, result.URL)
		if result.Err == nil {
			return
		}
	}
}

// try sends the i-th request once, and reads its response.
func (l Load) try(client *http.Client, i int, url string) (status int, err error) {
	req, err := l.request(url)
	if err != nil {
		return 0, err
	}
	if l.Prepare != nil {
		l.Prepare(i, req)
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err
	}
	if l.OnResponse != nil {
		l.OnResponse(i, resp, string(body))
	}
	return resp.StatusCode, nil
}

func (l Load) request(url string) (*http.Request, error) {
	var body io.Reader
	if l.Method != "" && l.Method != http.MethodGet {
		body = strings.NewReader("a body")
	}
	req, err := http.NewRequest(l.Method, url, body)
	if err == nil && l.Token != "" {
		req.Header.Set("Authorization", "Bearer "+l.Token)
	}
	return req, err
}

// Count returns the number of responses with this status.
func (o Results) Count(status int) int {
	n := 0
	for _, s := range o {
		if s.Status == status {
			n++
		}
	}
	return n
}

// Failed returns the requests without a complete response and those with a 5xx.
func (o Results) Failed() Results {
	return slices.DeleteFunc(slices.Clone(o), func(s Result) bool { return s.Err == nil && s.Status < 500 })
}

// Slowest returns the request that took longest.
func (o Results) Slowest() Result {
	return slices.MaxFunc(o, func(a, b Result) int { return int(a.Took - b.Took) })
}

// Duration returns the time from the first request to the last response.
func (o Results) Duration() time.Duration {
	end := o[0].Sent
	for _, s := range o {
		if done := s.Sent.Add(s.Took); done.After(end) {
			end = done
		}
	}
	return end.Sub(o[0].Sent)
}
