package explain

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// testCase is an entry in the file that `gateway test` reads.
type testCase struct {
	Request string            `yaml:"request"` // method and URL
	Headers map[string]string `yaml:"headers"`
	IP      string            `yaml:"ip"`
	Claims  map[string]string `yaml:"claims"`

	Body strictyaml.Deferred `yaml:"body"` // see decodeBody

	// The remaining fields are the expected results. A nil field is not checked.
	Route  *string `yaml:"route"`
	Status *int    `yaml:"status"`
	// Plan is the caller's plan. An empty name expects that the caller has none.
	Plan *string `yaml:"plan"`
	// UpstreamURL is the URL that one of the selected upstreams must get. An empty URL expects that the request is not
	// forwarded.
	UpstreamURL *string `yaml:"upstream_url"`
}

// Outcome is the result of one test.
type Outcome struct {
	Line     int      `json:"line"` // in the file with the tests
	Request  string   `json:"request"`
	Failures []string `json:"failures"` // empty if the test has passed
	Result   *Result  `json:"result"`
}

// Test runs a YAML list of tests. If the list is invalid, the error joins all of its problems. A failed test is not an
// error; it is reported in its [Outcome].
func (e *Explainer) Test(text []byte, lookup strictyaml.Lookup) ([]Outcome, error) {
	var cases []testCase
	options := strictyaml.Options{Lookup: lookup, AllowsUnset: true}
	source, err := strictyaml.Decode(text, &cases, options)
	if err != nil {
		return nil, err
	}
	if len(cases) == 0 {
		return nil, errors.New(`the tests must be a list such as [{request: "GET /a", status: 200}], got none`)
	}

	// The errors do not quote the source line, because it can contain credentials.
	var errs []error
	fail := func(path, text string) {
		at := source.Position(path)
		errs = append(errs, &check.FieldError{Line: at.Line, Column: at.Column, Path: path, Text: text})
	}

	// Reject unset variables, except in upstream_url. That URL is then compared with its variable unexpanded, such as
	// ${SHOP_URL}/a, which is also how a result shows an upstream whose variable is unset.
	for _, path := range source.Unknown() {
		if !strings.HasSuffix(path, "].upstream_url") {
			fail(path, "its variable must be set or have a default")
		}
	}

	var outcomes []Outcome
	for i, c := range cases {
		path := fmt.Sprintf("[%d]", i)
		if source.Position(path + ".upstream_url").IsUnknown {
			*c.UpstreamURL = source.AsWritten(*c.UpstreamURL)
		}

		outcome, err := e.runCase(c, source)
		for _, problem := range check.Flatten(err) {
			fail(path, problem.Error())
		}
		outcome.Line = source.Position(path).Line
		outcomes = append(outcomes, outcome)
	}

	return outcomes, errors.Join(errs...)
}

// runCase runs one test. The outcome quotes the test with its variables unexpanded, because their values can be secret.
func (e *Explainer) runCase(c testCase, source *strictyaml.Document) (Outcome, error) {
	words := strings.Fields(c.Request)
	if len(words) != 2 {
		return Outcome{}, errors.New(`request: must be a method and a URL, such as "GET https://example.com/a"`)
	}
	if c.Route == nil && c.Status == nil && c.Plan == nil && c.UpstreamURL == nil {
		return Outcome{}, errors.New("must expect a route, a status, a plan or an upstream_url, got none")
	}

	body, err := decodeBody(c.Body, "body")
	if err != nil {
		return Outcome{}, err
	}

	got, err := e.Explain(Request{
		Method:  words[0],
		URL:     words[1],
		Headers: HeaderLines(c.Headers),
		Body:    body,
		IP:      c.IP,
		Claims:  c.Claims,
	})
	if err != nil {
		return Outcome{}, err
	}

	failures := []string{}
	if c.Route != nil && *c.Route != got.Route {
		failures = append(failures, fmt.Sprintf("route: got %s, want %s", got.Route, *c.Route))
	}
	if c.Status != nil && *c.Status != got.Status {
		failures = append(failures, fmt.Sprintf("status: got %d, want %d", got.Status, *c.Status))
	}
	if c.Plan != nil && *c.Plan != got.Plan {
		want := cmp.Or(*c.Plan, "none")
		failures = append(failures, fmt.Sprintf("plan: got %s, want %s", cmp.Or(got.Plan, "none"), want))
	}
	if c.UpstreamURL != nil && !got.matchesUpstreamURL(*c.UpstreamURL) {
		want := got.mask.text(cmp.Or(source.AsWritten(*c.UpstreamURL), "none"))
		failures = append(failures, fmt.Sprintf("upstream_url: got %s, want %s", cmp.Or(got.UpstreamURL, "none"), want))
	}

	return Outcome{Request: got.mask.text(source.AsWritten(c.Request)), Failures: failures, Result: got}, nil
}

// matchesUpstreamURL reports whether want is the URL for one of the upstreams, with or without its secrets masked. An
// empty want matches a request that is not forwarded.
func (r *Result) matchesUpstreamURL(want string) bool {
	if want == r.UpstreamURL {
		return true
	}
	return slices.ContainsFunc(r.Upstreams, func(u Upstream) bool { return want == u.URL || want == u.unmaskedURL })
}
