package routes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// documentTimeout is the time that an upstream has to send its whole OpenAPI document.
const documentTimeout = 5 * time.Second

// Document is one entry of /docs: the OpenAPI document of an upstream, or an overview of the other routes of a host.
type Document struct {
	Name  string // is unique in a snapshot
	Hosts []string
	Route *Route // the route whose access rules apply, or nil for an overview
	Path  string // the path sent to the route's authorization service
	// Load returns the document in JSON. It can take documentTimeout, and longer for a large document, see
	// [documentCache.load]. It is safe for concurrent use.
	Load func() ([]byte, error)
}

// FindDocument returns the document with a name, or nil.
func (s *Snapshot) FindDocument(name string) *Document {
	for _, d := range s.Documents() {
		if d.Name == name {
			return d
		}
	}
	return nil
}

// listDocuments returns the documents of upstreams in the order of their routes, and then the overviews.
func (c *Compiler) listDocuments(s *Snapshot) (list []*Document) {
	routesPerLabel := map[string]int{}
	byHosts := map[string][]*config.Route{}
	for _, r := range s.Routes {
		if r.Config.IsVariant() {
			continue // the entry of its base route describes it
		}
		if r.Config.OpenAPI == "" {
			hosts := strings.ToLower(strings.Join(slices.Sorted(slices.Values(r.Config.Hosts)), ", "))
			byHosts[hosts] = append(byHosts[hosts], r.Config)
			continue
		}

		// Routes can have the same label, so later ones get a number.
		doc := c.upstreamDocument(s, r)
		routesPerLabel[r.Label]++
		if routesPerLabel[r.Label] > 1 {
			doc.Name += fmt.Sprintf(" (%d)", routesPerLabel[r.Label])
		}
		list = append(list, doc)
	}

	// The routes without a document of their own get one overview for each set of hosts.
	for _, hosts := range slices.Sorted(maps.Keys(byHosts)) {
		name := "Routes on " + cmp.Or(hosts, "all hosts")
		routes := byHosts[hosts]
		load := func() ([]byte, error) { return openapi.Overview(s.Config, routes, name, c.options.Version) }
		list = append(list, &Document{Name: name, Hosts: routes[0].Hosts, Load: sync.OnceValues(load)})
	}
	return list
}

// upstreamDocument returns the entry for a route with the openapi setting. Its Load fetches the upstream's document,
// and translates it to the paths that clients use.
func (c *Compiler) upstreamDocument(s *Snapshot, r *Route) *Document {
	host := openapi.ExampleHost(r.Config)
	base := r.Upstream.BasePath()
	target, _ := url.Parse(r.Config.OpenAPI) // checked with the configuration

	upstream := &openapi.Upstream{Config: s.Config, Route: r.Config, BasePath: base}
	upstream.Forward = func(method, path string) string {
		isBuiltin := slices.Contains(s.Config.Server.Builtin.DataPaths(), path) && !r.Config.ReplacesBuiltin(path)
		winner, _ := s.Match(method, host, path)
		if winner != r || isBuiltin {
			return "" // this route does not get the request
		}
		return base + rewrite.StripPrefix(r.Rewrite.For(path).Path(path), r.Config.StripPrefix)
	}

	load := func(maxBytes int) ([]byte, error) {
		// Do not use a client's context. The result is cached for all clients, so one that disconnects must not cancel
		// the fetch.
		ctx, cancel := context.WithTimeout(context.Background(), documentTimeout)
		defer cancel()

		body, err := r.Upstream.Fetch(ctx, host, target, maxBytes)
		if err == nil {
			c.translating.Lock()
			defer c.translating.Unlock()
			body, err = upstream.Translate(body)
		}
		if err != nil {
			return nil, problem.UpstreamFailed.Because("%s is %s: %w", r.Setting("openapi"), target.Path, err)
		}
		return body, nil
	}

	return &Document{
		Name:  r.Label,
		Hosts: r.Config.Hosts,
		Route: r,
		Path:  upstream.DocumentPath(),
		Load:  c.documents.cached(load),
	}
}
