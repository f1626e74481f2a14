package config

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// templatePath matches the paths of the texts that can contain request values, see [Route.templates].
var templatePath = regexp.MustCompile(`_headers\.(set|add)\.|\.respond\.|\.(rewrite|redirect\.to)$`)

// quoteVariable keeps the value of an environment variable literal. It can be a password with braces.
func quoteVariable(path, value string) string {
	if templatePath.MatchString(path) {
		return reqvalue.Quote(value)
	}
	return value
}

// templates returns the texts of the route that can contain request values, by their paths.
func (r *Route) templates() map[string]string {
	texts := map[string]string{"rewrite": r.Rewrite}
	addTexts(texts, "request_headers.set.", r.RequestHeaders.Set)
	addTexts(texts, "request_headers.add.", r.RequestHeaders.Add)
	for i, u := range r.Upstreams {
		addTexts(texts, fmt.Sprintf("upstreams[%d].request_headers.set.", i), u.RequestHeaders.Set)
		addTexts(texts, fmt.Sprintf("upstreams[%d].request_headers.add.", i), u.RequestHeaders.Add)
	}
	addTexts(texts, "response_headers.set.", r.ResponseHeaders.Set)
	addTexts(texts, "response_headers.add.", r.ResponseHeaders.Add)
	if r.Redirect != nil {
		texts["redirect"] = r.Redirect.To
	}
	if r.Respond != nil {
		texts["respond.body"] = r.Respond.Body
		addTexts(texts, "respond.headers.", r.Respond.Headers)
	}
	return texts
}

// IdentityInRewrite returns the user and the claims that rewrite passes to the upstream.
func (r *Route) IdentityInRewrite() []reqvalue.Name {
	return slices.DeleteFunc(reqvalue.Compile(r.Rewrite, reqvalue.InURLPart).Names(), func(name reqvalue.Name) bool {
		return name.Kind != reqvalue.User && name.Kind != reqvalue.Claim
	})
}

func addTexts[V ~string](texts map[string]string, prefix string, headers map[string]V) {
	for name, value := range headers {
		texts[prefix+name] = string(value)
	}
}

// valueClaims returns the claims that routes use as request values.
func (c *Config) valueClaims() (claims []string) {
	for i := range c.Routes {
		hashBy, _ := reqvalue.ParseName(c.Routes[i].HashBy)
		names := []reqvalue.Name{hashBy}
		if overload := c.Routes[i].Overload; overload != nil {
			fairBy, _ := reqvalue.ParseName(overload.FairBy)
			names = append(names, fairBy)
		}
		for _, text := range c.Routes[i].templates() {
			names = append(names, reqvalue.Compile(text, reqvalue.InURLPart).Names()...)
		}
		for _, name := range names {
			if name.Kind == reqvalue.Claim {
				claims = append(claims, name.Field)
			}
		}
	}
	slices.Sort(claims)
	return slices.Compact(claims)
}

// embeddedCode matches the parts of a page in which braces such as p{margin:0} are intended.
var embeddedCode = regexp.MustCompile(`(?is)<(style|script)\b.*?</(style|script)>`)

// valueWarnings names the words in braces that are not request values.
func (c *Config) valueWarnings() (warnings []string) {
	for i := range c.Routes {
		for path, text := range c.Routes[i].templates() {
			for _, word := range reqvalue.Unknown(embeddedCode.ReplaceAllString(text, "")) {
				warnings = append(warnings, fmt.Sprintf(
					"routes[%d].%s has %s, which is sent as it is. The request values are %s.", i, path, word, reqvalue.Allowed))
			}
		}
	}
	slices.Sort(warnings)
	return slices.Compact(warnings)
}
