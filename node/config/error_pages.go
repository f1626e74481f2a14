package config

import (
	"encoding/json"
	"errors"
	"os"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// ErrorPages replace the bodies of the gateway's own errors, see [problem.Templates].
type ErrorPages struct {
	HTML string `yaml:"html"` // the name of a file, or the page itself if it begins with "<"
	JSON string `yaml:"json"`
}

// Load reads and checks the templates. Each error is a [check.FieldError].
func (e ErrorPages) Load() (problem.Templates, error) {
	t := problem.Templates(e)
	var errs []error
	switch {
	case e.HTML == "" || strings.HasPrefix(strings.TrimSpace(e.HTML), "<"):
	case !strings.HasSuffix(e.HTML, ".html"): // so that a mistake cannot publish a private key
		errs = append(errs, check.Errorf("error_pages.html", "must be a file named *.html, or begin with <, got %q", e.HTML))
	default:
		page, err := os.ReadFile(e.HTML)
		if t.HTML = string(page); err != nil {
			errs = append(errs, check.Errorf("error_pages.html", "must be a readable file: %w", err))
		}
	}
	if e.JSON != "" && !json.Valid(problem.Internal.FillJSON(e.JSON, "any-id")) {
		errs = append(errs, check.Errorf("error_pages.json", "must be JSON, "+
			"with {code}, {title} and {request_id} inside quotes, got %q", e.JSON))
	}
	return t, errors.Join(errs...)
}

func (e ErrorPages) validate() error {
	_, err := e.Load()
	return err
}
