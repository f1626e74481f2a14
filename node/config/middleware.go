package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// KnownMiddleware is the middleware in this binary.
type KnownMiddleware interface {
	Names() []string
	// NewSettings returns a pointer to empty settings for a middleware, or nil if it takes none.
	NewSettings(name string) any
}

// CheckMiddleware checks that this binary has every middleware that the routes name, and that each accepts its
// settings.
func (c *Config) CheckMiddleware(known KnownMiddleware) error {
	_, err := c.DecodeMiddlewareSettings(known)
	return err
}

// DecodeMiddlewareSettings returns the settings of each middleware, indexed first by route and then by position in
// Route.Middleware. Each value comes from [KnownMiddleware.NewSettings], and is nil if the middleware takes no
// settings.
func (c *Config) DecodeMiddlewareSettings(known KnownMiddleware) ([][]any, error) {
	all := make([][]any, len(c.Routes))
	names := known.Names()

	var errs []error
	fail := func(path, format string, args ...any) {
		errs = append(errs, check.Errorf(path, format, args...))
	}

	for i := range c.Routes {
		r := &c.Routes[i]
		section := fmt.Sprintf("routes[%d].middleware_settings", i)

		for j, name := range r.Middleware {
			at := fmt.Sprintf("routes[%d].middleware[%d]", i, j)
			settings := known.NewSettings(name)
			switch {
			case !slices.Contains(names, name):
				fail(at, "must be a middleware in this binary (%s), got %q; see docs/guides/middleware.md",
					cmp.Or(strings.Join(names, ", "), "it has none"), name)
			case settings != nil:
				errs = append(errs, decodeSettings(r.MiddlewareSettings[name], settings, section+"."+name))
			}
			all[i] = append(all[i], settings)
		}

		for _, name := range slices.Sorted(maps.Keys(r.MiddlewareSettings)) {
			at := section + "." + name
			if known.NewSettings(name) == nil {
				fail(at, "must name a middleware in this binary that takes settings; see docs/guides/middleware.md")
			} else if c.source.IsSet(at) && !slices.Contains(r.Middleware, name) { // inherited settings may be unused
				fail(at, "must name a middleware of the route, which has %v", r.Middleware)
			}
		}
	}
	return all, c.source.Join(nil, errors.Join(errs...)) // adds line numbers
}

// decodeSettings decodes and validates the settings of one middleware. The middleware's author defines their type, so
// this can panic. The panic becomes an error, because it must not crash a node that reloads its configuration.
func decodeSettings(text strictyaml.Deferred, settings any, path string) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = check.Errorf(path, "cannot be read into %T: %s", settings, panics.Describe(cause))
		}
	}()

	if err := text.Decode(settings, path); err != nil {
		return err
	}

	validator, ok := settings.(interface{ Validate() error })
	if !ok {
		return nil
	}

	var errs []error
	for _, err := range check.Flatten(validator.Validate()) {
		// Middleware cannot import the internal package check, so it returns plain errors such as "times: must be at
		// least 1". Convert them to FieldErrors, so that they get the position of that key in the file.
		key, message, hasKey := strings.Cut(err.Error(), ": ")
		if hasKey && !strings.Contains(key, " ") {
			err = &check.FieldError{Path: key, Text: message}
		}
		errs = append(errs, check.Section(path, err))
	}
	return errors.Join(errs...)
}
