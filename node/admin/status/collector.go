// Package status collects everything that the cluster page shows: the members, their recent history, breakers,
// routes, limits and events. Nothing here affects request handling.
//
// Every node shows the whole cluster. Node metadata, such as the limiter mode and the hash of the configuration, is
// always known for each member, see [cluster.Meta]. All other statistics are in its [Status], which the members only
// send while somebody looks at a page or asks for GET /cluster. So an idle node costs the same in every cluster.
package status

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/overload"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Options are the parts of the node that the collector reads.
type Options struct {
	Now          func() time.Time
	Log          zerolog.Logger
	Registry     prometheus.Registerer
	Cluster      *cluster.Peer
	Limiter      *limiter.Limiter
	Backends     *proxy.Proxy
	Overload     *overload.Set
	Pipeline     *pipeline.Pipeline
	Cache        *cache.Cache // nil: none
	Config       func() ConfigStatus
	Certificates func() []acme.Expiry // this node's certificates
	Keys         func(n int) (recent []apikeys.Listed, total int)
	Changes      func() []audit.Event // newest first
	HasWrongKey  func() bool          // Redis has the shared state under a cluster key that this node lacks
}

// Collector collects what the cluster page shows. It is safe for concurrent use.
type Collector struct {
	options        Options
	started        time.Time
	statuses       *statuses
	usage          *usageMeter
	history        *history
	configVersions prometheus.Gauge
	drifted        bool // members ran different configurations at the last check
}

// New returns a collector that is empty until [Collector.Run]. It must be called before the node joins its cluster.
func New(o Options) *Collector {
	return &Collector{
		options:  o,
		started:  o.Now(),
		statuses: newStatuses(o.Cluster, o.Now),
		usage:    &usageMeter{},
		history:  &history{},
		configVersions: metric.Gauge(o.Registry, "gateway_cluster_config_versions",
			"Number of different configurations that live nodes run; more than 1 is drift."),
	}
}

// Run counts what happens in each second until ctx ends. It calls changed whenever the page has changed.
func (c *Collector) Run(ctx context.Context, changed func()) {
	seconds := time.NewTicker(statusInterval)
	defer seconds.Stop()
	c.update()
	for {
		changed()
		select {
		case <-ctx.Done():
			return
		case <-seconds.C:
			c.update()
		case <-c.statuses.next(): // the page has just been opened, so it does not wait for the next second
		}
	}
}

// update records the last second of this node, and what has changed in the cluster.
func (c *Collector) update() {
	o := &c.options
	backends := c.options.Backends.Statuses()
	s := c.usage.sample(o, backends)
	loaded := o.Config()
	members := len(o.Cluster.Names())
	refusals := o.Pipeline.Refusals.Latest(o.Cluster.Name())
	c.statuses.publish(Status{
		Stats: Stats{
			UptimeS:      new(int64(o.Now().Sub(c.started).Seconds())),
			HealthScore:  new(o.Cluster.HealthScore()),
			RPS:          new(s.total.Requests),
			P99MS:        new(float64(s.p99.Microseconds()) / 1000),
			Errors:       new(s.total.Errors),
			ClientErrors: new(s.total.ClientErrors),

			RedisFailure: telemetry.Sanitize(o.Limiter.Failure()),
		},
		Config:   ConfigStatus{Version: loaded.Version, LoadedAt: loaded.LoadedAt, Errors: loaded.Errors}, // the rest is in [cluster.Meta]
		Usage:    s.share(members),
		Backends: highest(backends, room(maxSharedBackends, members), severityOf),
		Refusals: refusals[:min(len(refusals), room(refusal.MaxListed, members))],
		Overload: o.Overload.Limited(),
	})
	c.history.append(s, c.statuses.current())
	state := c.clusterState()
	c.checkDrift(state.members)
	c.history.recordEvents(state, o.Now())
}

// checkDrift logs when members start or stop running different configurations.
func (c *Collector) checkDrift(members map[string]cluster.Member) {
	byHash := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		if hash := members[name].ConfigHash; hash != "" {
			byHash[hash] = append(byHash[hash], name)
		}
	}
	c.configVersions.Set(float64(len(byHash)))
	drifted := len(byHash) > 1
	if drifted == c.drifted {
		return
	}
	c.drifted = drifted
	if drifted {
		c.options.Log.Warn().Int("versions", len(byHash)).Any("nodes", byHash).Msg("nodes run different configurations")
		return
	}
	c.options.Log.Info().Msg("all nodes run the same configuration")
}
