package config

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node/forwardauth"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// authService returns the URL of the route's authorization service, or "" if there is none.
func (c *Config) authService(r *Route) string {
	service := cmp.Or(r.ForwardAuth, c.ForwardAuth)
	if service == nil || service.URL == forwardauth.Off {
		return ""
	}
	return service.URL
}

// loginLoopWarnings names login pages that only users who are logged in can open. The usual cause is a route with
// hosts: it wins over the route of the login pages, which has none.
func (c *Config) loginLoopWarnings() []string {
	routes, err := router.New(c.Matches())
	if err != nil {
		return nil
	}
	isService := map[string]bool{} // by host and port
	for i := range c.Routes {
		isService[serverOf(c.authService(&c.Routes[i]))] = true
	}
	delete(isService, "")
	var warnings []string
	for i := range c.Routes {
		login := &c.Routes[i]
		upstreams := append([]proxy.WeightedURL{{URL: login.URL}}, login.Upstreams...)
		service := slices.IndexFunc(upstreams, func(u proxy.WeightedURL) bool { return isService[serverOf(u.URL)] })
		if service < 0 {
			continue
		}
		server := serverOf(upstreams[service].URL)
		for _, host := range c.hostsOf(login) {
			used, err := routes.Match("GET", host, cmp.Or(strings.TrimSuffix(login.Path[0], "/*"), "/"))
			if err == nil && serverOf(c.authService(&c.Routes[used])) == server {
				warnings = append(warnings, fmt.Sprintf("routes[%d] asks %s about requests for %s%s, its own login pages: clients end up in a redirect loop. "+
					"Add a route for them with the same hosts and forward_auth: {url: \"off\"}.", used, c.authService(&c.Routes[used]), host, login.Path[0]))
			}
		}
	}
	return warnings
}

// hostsOf returns the hosts with which clients can ask for a route. "" stands for all that no route names.
func (c *Config) hostsOf(r *Route) []string {
	if len(r.Hosts) > 0 {
		return r.Hosts
	}
	return c.hosts()
}

// serverOf returns the host and port of a URL.
func serverOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return u.Host
}
