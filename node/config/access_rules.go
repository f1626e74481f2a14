package config

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// routePair holds the indexes of two routes that have been compared.
type routePair [2]int

// describeRoute returns a text such as "routes[2] (shop)".
func (c *Config) describeRoute(i int) string { return fmt.Sprintf("routes[%d]%s", i, c.nameSuffix(i)) }

// nameSuffix returns a text such as " (shop)", or "" if route i has no name.
func (c *Config) nameSuffix(i int) string {
	if c.Routes[i].Name == "" {
		return ""
	}
	return " (" + c.source.AsWritten(c.Routes[i].Name) + ")"
}

// describeRoutes lists routes for a note. It shortens a long list, because nodes log the notes at every load.
func (c *Config) describeRoutes(routes []int) string {
	const maxListed = 20

	var descriptions []string
	for _, i := range routes[:min(len(routes), maxListed)] {
		descriptions = append(descriptions, c.describeRoute(i))
	}
	if len(routes) > maxListed {
		descriptions = append(descriptions, fmt.Sprintf("and %d more", len(routes)-maxListed))
	}
	return strings.Join(descriptions, ", ")
}

// acceptsUnlistedHost reports whether the route accepts a host that it does not list by name. It does if it has no
// hosts, or if one of its wildcards matches.
func (r *Route) acceptsUnlistedHost(host string) bool {
	if len(r.Hosts) == 0 {
		return true
	}

	isMatchingWildcard := func(own string) bool {
		return own[0] == '*' && strings.HasSuffix(strings.ToLower(host), strings.ToLower(own[1:]))
	}
	return !slices.Contains(r.Hosts, host) && slices.ContainsFunc(r.Hosts, isMatchingWildcard)
}

// sharesUpstream reports whether two routes forward to the same host and port.
func (r *Route) sharesUpstream(other *Route) bool { return intersects(r.servers(), other.servers()) }

// servers returns the host and port of each upstream, in one spelling.
func (r *Route) servers() (servers []string) {
	for _, u := range r.upstreamURLs() {
		defaultPort := "80"
		if u.Scheme == "https" || u.Scheme == "h2" {
			defaultPort = "443"
		}

		host := strings.ToLower(u.Hostname())
		if host == "127.0.0.1" || host == "::1" {
			host = "localhost"
		}
		servers = append(servers, net.JoinHostPort(host, cmp.Or(u.Port(), defaultPort)))
	}
	return servers
}

func intersects(a, b []string) bool {
	return slices.ContainsFunc(a, func(element string) bool { return slices.Contains(b, element) })
}

// hasRequirements reports whether r demands all that another route has in issuers and require, and maybe more.
func (r *Route) hasRequirements(other *Route) bool {
	if len(other.Issuers) > 0 && !slices.Equal(r.Issuers, other.Issuers) {
		return false
	}
	return demandsAll(r.Require, other.Require) && demandsAllJSON(r.Require, other.Require)
}

// rejectsAll reports whether the route responds with 403, as "deny all" does in nginx.
func (r *Route) rejectsAll() bool {
	return r.Respond != nil && r.Respond.Status == http.StatusForbidden
}

// accessRules returns the settings of a route that restrict access, by their keys.
func (c *Config) accessRules(r *Route) map[string]any {
	values := strictyaml.FieldsOf(reflect.ValueOf(r.Access))
	delete(values, "auth_optional")
	delete(values, "resource_metadata")
	delete(values, "middleware_settings") // only the middleware knows what they mean
	values["require"] = reflect.ValueOf(r.Require.OfUser())
	values[requireJSON] = reflect.ValueOf(r.Require.OfBody())
	values["forward_auth"] = reflect.ValueOf(r.authService())
	values["respond"] = reflect.ValueOf(r.rejectsAll())

	rules := map[string]any{}
	for key, value := range values {
		if hasValue(value) {
			rules[key] = value.Interface()
		}
	}
	return rules
}

// restrictsCallers reports whether a route has an access rule that depends on who sends the request.
func (c *Config) restrictsCallers(r *Route) bool {
	rules := c.accessRules(r)
	delete(rules, requireJSON)
	return len(rules) > 0
}

// hasValue reports whether a setting is neither zero nor an empty list or map.
func hasValue(setting reflect.Value) bool {
	isCollection := setting.Kind() == reflect.Slice || setting.Kind() == reflect.Map
	return !setting.IsZero() && (!isCollection || setting.Len() > 0)
}

// missingKeys compares two results of [Config.accessRules]. It returns the sorted keys in rules for which others has no
// value or a different one.
func missingKeys(rules, others map[string]any) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(rules)), func(key string) bool {
		return reflect.DeepEqual(rules[key], others[key])
	})
}
