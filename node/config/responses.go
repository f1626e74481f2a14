package config

import (
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// Respond is a response that the gateway sends itself, without an upstream.
type Respond struct {
	Status  int               `yaml:"status"`
	Body    string            `yaml:"body" is:"template runtime prose"`
	Headers map[string]string `yaml:"headers" is:"template header placeholder"`
	// Usage names the quotas whose usage the caller gets as JSON, instead of a fixed response.
	Usage []string `yaml:"usage" is:"grant"`
}

// SetDefaults sets the defaults of a new section.
func (r *Respond) SetDefaults() { r.Status = http.StatusOK }

// validateRespond checks a route that has a respond section instead of an upstream.
func (r *Route) validateRespond() error {
	errs := []error{
		check.Between("respond.status", r.Respond.Status, 200, 599),
		rewrite.ValidateHeaders("respond.headers", r.Respond.Headers),
		r.validateWithoutUpstream("respond"),
	}

	status := r.Respond.Status
	if r.Respond.Body != "" && (status == http.StatusNoContent || status == http.StatusNotModified) {
		errs = append(errs,
			check.Errorf("respond.body", "must be empty if the status is %d, got %q", status, r.Respond.Body))
	}
	return errors.Join(errs...)
}

// validateWithoutUpstream rejects the settings that need an upstream. key is the setting that the route has instead of
// an upstream: respond or redirect.
func (r *Route) validateWithoutUpstream(key string) error {
	var errs []error
	if r.URL != "" || len(r.Upstreams) > 0 {
		errs = append(errs, check.Errorf(key, "must not be used together with upstream, got both"))
	}
	for _, l := range r.RateLimits {
		if l.Concurrency != 0 || l.CostFrom != "" {
			errs = append(errs, check.Errorf(key,
				"must not be used with limits on the response of an upstream, got a limit of %s", l.String()))
		}
	}
	return errors.Join(errs...)
}

// Redirect sends the clients of a route to another URL.
type Redirect struct {
	To     string `yaml:"to" is:"template url"` // see [router.Redirect]
	Status int    `yaml:"status"`
}

// SetDefaults sets the defaults of a new section. With a 308, clients keep the method and the body.
func (r *Redirect) SetDefaults() { r.Status = http.StatusPermanentRedirect }

// Shorthand lets the configuration contain the URL instead of the section.
func (Redirect) Shorthand() string { return "to" }

func (r *Route) validateRedirect() error {
	_, err := router.NewPerPath(r.validPaths(), r.Redirect.To, router.NewRedirect)
	return errors.Join(
		err,
		r.validateWithoutUpstream("redirect"),
		check.If(!slices.Contains([]int{301, 302, 303, 307, 308}, r.Redirect.Status),
			"redirect.status", "must be 301, 302, 303, 307 or 308, got %d", r.Redirect.Status),
		check.If(r.Respond != nil || r.Rewrite != "",
			"redirect", "must not be used together with respond or rewrite, got both"),
	)
}

// ErrorPages replace the bodies of the gateway's own errors. See [problem.Templates].
type ErrorPages struct {
	HTML     string `yaml:"html" is:"prose"`
	HTMLFile string `yaml:"html_file" is:"file"` // instead of HTML
	JSON     string `yaml:"json" is:"prose"`
}

// Load reads and checks the templates. Each error is a [check.FieldError].
func (e ErrorPages) Load() (problem.Templates, error) {
	templates := problem.Templates{HTML: e.HTML, JSON: e.JSON}
	var errs []error

	switch {
	case e.HTML != "" && !strings.Contains(e.HTML, "<"):
		errs = append(errs,
			check.Errorf("error_pages.html", "must be HTML, got %q; for a file, write html_file", e.HTML))
	case e.HTMLFile == "":
		// There is no file to read.
	case e.HTML != "":
		errs = append(errs, check.Errorf("error_pages.html_file", "must not be used together with html, got both"))
	// The file is sent to clients. Requiring *.html keeps a wrong file name from publishing a private key.
	case !strings.HasSuffix(e.HTMLFile, ".html"):
		errs = append(errs, check.Errorf("error_pages.html_file", "must be a file named *.html, got %q", e.HTMLFile))
	default:
		page, err := readPage(e.HTMLFile)
		templates.HTML = page
		errs = append(errs, err)
	}

	if e.JSON != "" && !json.Valid(problem.Internal.FillJSON(e.JSON, "any-id")) {
		errs = append(errs, check.Errorf("error_pages.json", "must be JSON, "+
			"with {code}, {title} and {request_id} inside quotes, got %q", e.JSON))
	}
	return templates, errors.Join(errs...)
}

// readPage returns the text of error_pages.html_file. It must be valid UTF-8, because the page is sent as such.
func readPage(path string) (string, error) {
	data, err := textfile.Read(path)
	if err != nil {
		return "", check.Errorf("error_pages.html_file", "must be a readable file: %w", err)
	}

	page, err := textfile.Text(data)
	if problem, ok := errors.AsType[*check.FieldError](err); ok {
		return "", check.Errorf("error_pages.html_file", "line %d of %s %s", problem.Line, path, problem.Text)
	}
	return string(page), err
}
