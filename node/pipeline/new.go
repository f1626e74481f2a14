package pipeline

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/middleware"

	"github.com/go-api-gateway-pro/gateway/node/limits"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Options are the parts that requests use. They survive every reload.
type Options struct {
	Version     string
	Now         func() time.Time
	Log         zerolog.Logger
	AccessLog   telemetry.AccessLog
	Requests    *telemetry.Requests
	Tracing     *telemetry.Tracing
	Limiter     *limiter.Limiter
	Backends    *proxy.Backends
	Keys        *keys.Keyring
	Revocations *revocation.List
	APIKeys     *auth.KeyStore
	Registry    *prometheus.Registry
	Middleware  middleware.Handlers
	Cache       *cache.Cache // nil: none
}

// Pipeline handles the requests of one node. It is safe for concurrent use.
type Pipeline struct {
	Stats Stats

	options  Options
	builtins map[string]builtin // by path

	middleware *middleware.Registry
	bodyMemory *budget.Budget // for bodies that are read before they are forwarded

	inflight *inflightLimits

	decisions *auth.Decisions

	cacheMetrics cacheMetrics

	enforcer  *limits.Enforcer
	gathering sync.Mutex // held while metrics are collected
	snapshot  atomic.Pointer[Snapshot]
	draining  atomic.Bool
}

// New returns a pipeline. It needs a configuration before it can handle requests: see [Pipeline.Use].
func New(o Options, cfg *config.Config) *Pipeline {
	p := &Pipeline{options: o, inflight: newInflightLimits(o.Registry), decisions: auth.NewDecisions(o.Registry), enforcer: limits.NewEnforcer(o.Limiter, o.Now)}
	metric.BoolFunc(o.Registry, "gateway_draining",
		"Whether the node is stopping (1) and only finishes requests in progress.", p.IsDraining)
	p.middleware = middleware.NewRegistry(middleware.Options{Handlers: o.Middleware, Now: o.Now, Log: o.Log, Registerer: o.Registry, ProblemOf: problemOf})
	p.cacheMetrics = newCacheMetrics(o.Registry, o.Cache)
	p.bodyMemory = budget.New("max_buffered_bytes", budget.Quarter(cfg.Server.MaxBufferedBytes), o.Registry)
	p.builtins = p.selectBuiltins(cfg.Server.Builtin.DataPaths())
	return p
}

// Snapshot returns the configuration in use.
func (p *Pipeline) Snapshot() *Snapshot { return p.snapshot.Load() }

// Use replaces the configuration. Requests in progress keep the old one.
func (p *Pipeline) Use(s *Snapshot) {
	p.snapshot.Store(s)
	p.inflight.node.SetLimit(inflightLimit(&s.Config.Server))
	p.PruneUnused()
}

// PruneUnused releases everything that the configuration in use does not need, such as upstream connections and
// metrics of removed routes.
func (p *Pipeline) PruneUnused() {
	s, o := p.Snapshot(), &p.options
	o.Keys.Retain(s.verifier.KeySources())
	o.Backends.Retain(s.upstreams())
	o.Limiter.Retain(s.Limits.IDs())
	p.inflight.retain(s.Routes)
	labels := s.labels()
	for path := range p.builtins {
		labels[path] = true
	}
	for _, removed := range o.Requests.Retain(labels) {
		p.cacheMetrics.deleteRoute(removed)
	}
}

// StartDraining makes /ready fail, and asks clients to use another connection for their next request.
func (p *Pipeline) StartDraining() { p.draining.Store(true) }

// IsDraining reports whether the node is about to stop.
func (p *Pipeline) IsDraining() bool { return p.draining.Load() }
