package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// fields are the values of a section by their keys.
type fields = map[string]reflect.Value

// keys returns the keys of the route with their values.
func (r *Route) keys() []strictyaml.Field { return strictyaml.Key{}.Fields(reflect.ValueOf(r).Elem()) }

func (c *Config) validateDefaults() error {
	if c.Defaults == nil {
		return nil
	}

	// The default response headers also apply to requests without a route, so they must be valid on their own.
	errs := []error{c.Defaults.ResponseHeaders.Validate("response_headers")}
	for _, key := range c.Defaults.keys() {
		switch {
		case !c.source.IsSet("defaults." + key.Name):
			// The defaults section does not have this key.
		case key.Is("identity"):
			errs = append(errs, check.Errorf(key.Name, "must be in a route, because it tells routes apart"))
		case key.Is("global"):
			errs = append(errs, check.Errorf(key.Name, "must be at the top level, where it applies to all routes"))
		}
	}
	return errors.Join(errs...)
}

// inherit completes the routes with the defaults, and then the variants with the rules of their base routes.
func (c *Config) inherit(source *strictyaml.Document) error {
	c.source = source
	c.byScope = map[string][]int{}
	c.allowKeyHeaders()

	keys := new(Route).keys()
	for i := range c.Routes {
		r := &c.Routes[i]
		path := fmt.Sprintf("routes[%d]", i)

		if source.IsOff(path + ".cors") {
			r.CORS = &CORS{} // nil would select the top-level section
		}

		if !source.IsSet(path+".forward_auth") && !r.IsVariant() {
			r.ForwardAuth = c.ForwardAuth
			source.Inherit(path+".forward_auth", "forward_auth")
		}
		if c.Defaults != nil {
			c.inheritDefaults(r, path, keys)
		}

		if source.IsOff(path + ".breaker") {
			r.Breaker = new(breaker.DefaultConfig()) // nil would select the default settings
			r.Breaker.IsOff = true
		}

		c.byScope[r.Scope()] = append(c.byScope[r.Scope()], i)
	}

	c.inheritDefaultRequirements()
	return c.inheritBases()
}

// inheritDefaultRequirements adds the claims and JSON fields of defaults.require to each route that requires some of
// its own, so that the route requires both. It skips a variant whose base route has require, because the variant
// inherits from the base.
func (c *Config) inheritDefaultRequirements() {
	if c.Defaults == nil || c.Defaults.Require == nil {
		return
	}

	for i := range c.Routes {
		r := &c.Routes[i]
		base := c.BaseOf(i)
		takesClaimsOfBase := r.IsVariant() && base >= 0 && c.Routes[base].Require != nil
		if r.Require != nil && !takesClaimsOfBase {
			path := fmt.Sprintf("routes[%d]", i)
			mergeEntries(c.source, r.Require.Claims, c.Defaults.Require.Claims, path, "require.claims")
			mergeEntries(c.source, r.Require.JSON, c.Defaults.Require.JSON, path, requireJSON)
		}
	}
}

// allowKeyHeaders adds the headers that carry API keys to each cors section that has the default allow_headers.
func (c *Config) allowKeyHeaders() {
	add := func(cors *CORS, path string) {
		if cors != nil && !c.source.IsSet(path+".allow_headers") {
			cors.AllowHeaders = slices.Concat(cors.AllowHeaders, c.APIKeyAuth.Headers)
		}
	}

	add(&c.CORS, "cors")
	for i := range c.Routes {
		add(c.Routes[i].CORS, fmt.Sprintf("routes[%d].cors", i))
	}
}

// inheritDefaults copies values from the defaults section into the route at path, except those that would conflict with
// the route's own settings. keys are all keys that a route can have. They are found by reflection, so a new key needs
// no code here.
func (c *Config) inheritDefaults(r *Route, path string, keys []strictyaml.Field) {
	own := strictyaml.FieldsOf(reflect.ValueOf(r))
	defaults := strictyaml.FieldsOf(reflect.ValueOf(c.Defaults))
	isSet := func(key string) bool { return c.source.IsSet(path + "." + key) }

	// skipped collects the keys whose defaults the route does not get.
	var skipped []string

	// If the route uses one of two keys that exclude each other, it gets no default for the other.
	exclude := func(a, b string) {
		if isSet(a) && !own[a].IsZero() && !isSet(b) {
			skipped = append(skipped, b)
		} else if isSet(b) && !own[b].IsZero() && !isSet(a) {
			skipped = append(skipped, a)
		}
	}

	for _, key := range keys {
		if key.Is("identity") || key.Is("global") || (key.Is("base") && r.IsVariant()) {
			skipped = append(skipped, key.Name)
		}
		for other := range strings.FieldsSeq(key.Tag.Get("excludes")) {
			exclude(key.Name, other)
		}
	}

	// A rewrite that only changes the query can be combined with strip_prefix.
	rewritesPath := strings.HasPrefix(cmp.Or(r.Rewrite, c.Defaults.Rewrite), "/")
	if rewritesPath {
		exclude("rewrite", "strip_prefix")
	}

	// A route that allows anonymous requests must not inherit keys that would make it invalid: scopes and claims need
	// auth_required, and issuers needs auth_required or auth_optional.
	allowsAnonymous := (isSet("auth_required") && !r.AuthRequired) || r.AuthOptional
	if allowsAnonymous {
		delete(defaults, "require")
		if ofBody := c.Defaults.Require.OfBody(); len(ofBody) > 0 {
			defaults["require"] = reflect.ValueOf(&Require{JSON: ofBody})
		}
	}
	inheritsRequired := c.Defaults.AuthRequired && !isSet("auth_required")
	inheritsOptional := c.Defaults.AuthOptional && !isSet("auth_optional")
	followsBase := r.IsVariant() && !isSet("auth_required") // see [Config.inheritBase]
	if !r.Authenticates() && !inheritsRequired && !inheritsOptional && !followsBase {
		skipped = append(skipped, "issuers")
	}

	for _, key := range skipped {
		delete(defaults, key)
	}
	c.mergeSection(own, defaults, path, "defaults")
	r.Deny = union(r.Deny, c.Defaults.Deny)

	if !r.IsVariant() { // a variant gets these entries from its base
		mergeEntries(c.source, r.MiddlewareSettings, c.Defaults.MiddlewareSettings, path, "middleware_settings")
	}
}

// mergeEntries adds to a route's map (own) the entries of the default map that it lacks. So a route that requires one
// more claim, for example, still requires the default claims. If the route's map is empty, it stays empty.
func mergeEntries[V any](source *strictyaml.Document, own, defaults map[string]V, routePath, key string) {
	if len(own) == 0 {
		return
	}

	for name, value := range defaults {
		if _, exists := own[name]; !exists {
			own[name] = value
			source.Inherit(routePath+"."+key+"."+name, "defaults."+key+"."+name)
		}
	}
}

// mergeSection fills a section of a route (own) with default values. path and origin are the paths of that section and
// of its counterpart in defaults, such as routes[2].retry and defaults.retry. A key gets its default if the file sets
// it below origin, but not below path. Nested sections that both have are merged recursively.
func (c *Config) mergeSection(own, defaults fields, path, origin string) {
	for key, value := range defaults {
		path := path + "." + key
		origin := origin + "." + key
		section := strictyaml.FieldsOf(own[key])
		hasKey := func(key string) bool { return c.source.IsSet(path + "." + key) }

		switch {
		case !c.source.IsSet(origin):
			// There is no default.
		case !c.source.IsSet(path):
			own[key].Set(value)
			c.source.Inherit(path, origin)
		case c.source.IsOff(path):
			// The route has switched the section off.
		case isHeaderRules(section):
			c.mergeHeaderRules(section, strictyaml.FieldsOf(value), path, origin)
		case slices.ContainsFunc(slices.Collect(maps.Keys(section)), hasKey):
			// Only a section with keys of its own is merged. An empty one, as in retry: {}, takes no defaults.
			c.mergeSection(section, strictyaml.FieldsOf(value), path, origin)
		}
	}
}

// mergeHeaderRules adds the default rules to a route's own. The result acts as if the defaults were applied first.
func (c *Config) mergeHeaderRules(own, defaults fields, path, origin string) {
	// Merge the maps set and add, except for the headers that the route sets or removes itself.
	overridden := ruleNames(own, "set", "remove")
	for _, key := range []string{"set", "add"} {
		if own[key].IsNil() {
			own[key].Set(reflect.MakeMap(own[key].Type()))
		}

		isFree := func(name string) bool { return !own[key].MapIndex(reflect.ValueOf(name)).IsValid() }
		for name, value := range defaults[key].Seq2() {
			// If the route and the defaults both add X-Tag, both values must be sent. A map has one value for each
			// key, but header names ignore case, so the default is stored as X-TAG or x-tag.
			spellings := []string{name.String(), strings.ToUpper(name.String()), strings.ToLower(name.String())}
			free := slices.IndexFunc(spellings, isFree)
			if free >= 0 && !header.MatchesOneOf([]byte(name.String()), overridden) {
				own[key].SetMapIndex(reflect.ValueOf(spellings[free]), value)
				c.source.Inherit(path+"."+key+"."+spellings[free], origin+"."+key+"."+name.String())
			}
		}
		delete(defaults, key)
	}

	// Append the default lists, such as remove, to the route's lists.
	for key, list := range defaults {
		if list.Kind() != reflect.Slice {
			continue
		}
		for i := range list.Len() {
			at := fmt.Sprintf("%s.%s[%d]", path, key, own[key].Len())
			c.source.Inherit(at, fmt.Sprintf("%s.%s[%d]", origin, key, i))
			own[key].Set(reflect.Append(own[key], list.Index(i)))
		}
		delete(defaults, key)
	}

	// The remaining keys are ordinary settings.
	c.mergeSection(own, defaults, path, origin)
}

// isHeaderRules reports whether a section is a set of header rules, such as request_headers, judging by its keys.
func isHeaderRules(section fields) bool {
	return section["set"].IsValid() && section["remove"].IsValid()
}

// ruleNames returns the header names that the rules list under the given keys, in lower case.
func ruleNames(rules fields, keys ...string) (names []string) {
	for _, key := range keys {
		for name, element := range rules[key].Seq2() {
			if rules[key].Kind() == reflect.Slice {
				name = element
			}
			names = append(names, strings.ToLower(name.String()))
		}
	}
	return names
}
