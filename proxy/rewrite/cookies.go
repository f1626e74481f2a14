package rewrite

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// ResponseRules are the [Rules] for responses.
type ResponseRules struct {
	Rules[string] `yaml:",inline"`

	// Cookies are attributes for every Set-Cookie header, such as Secure or SameSite=Lax.
	Cookies []string `yaml:"cookies"`
}

// Validate returns all problems joined. Each error begins with the name of the section.
func (r ResponseRules) Validate(section string) error {
	errs := []error{r.Rules.Validate(section)}
	for i, attribute := range r.Cookies {
		errs = append(errs, check.OneOf(fmt.Sprintf("%s.cookies[%d]", section, i), attribute,
			"Secure", "HttpOnly", "Partitioned", "SameSite=Strict", "SameSite=Lax", "SameSite=None"))
	}
	return errors.Join(errs...)
}

// SetCookieAttributes adds the attributes to all cookies of a response. Each replaces the cookie's own attribute with
// that name. If the list has two attributes with the same name, the first one wins. Callers list a route's attributes
// before the defaults, so that the route overrides them.
func SetCookieAttributes(h *fasthttp.ResponseHeader, attributes []string) {
	if len(attributes) == 0 {
		return
	}

	nameOf := func(attribute string) string {
		name, _, _ := strings.Cut(attribute, "=")
		return strings.TrimSpace(name)
	}

	editCookies(h, func(cookie string) string {
		// parts[0] is the cookie's name and value, and the rest are its attributes.
		parts := strings.Split(strings.TrimRight(cookie, "; "), ";")

		for i, attribute := range attributes {
			hasSameName := func(other string) bool { return strings.EqualFold(nameOf(other), nameOf(attribute)) }
			if slices.ContainsFunc(attributes[:i], hasSameName) {
				continue
			}

			kept := slices.DeleteFunc(parts[1:], hasSameName) // in place
			parts = append(parts[:1+len(kept)], " "+attribute)
		}
		return strings.Join(parts, ";")
	})
}
