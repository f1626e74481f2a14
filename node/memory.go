package node

import (
	"math"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// These constants estimate how much memory a node needs, see docs/operate/tuning.md. The sizes are allocated bytes, as
// the garbage collector counts them, and not resident memory. tests/node/memory measures them.
//
// Whatever a request starts either ends before its admission does, or is in one of these stores. Each has one bound for
// the whole node, however many routes, backends, services and reloads there are:
//
//	store                                          bound
//	requests, and the cache's background fetches   max_in_flight
//	bodies, huge headers, OpenAPI documents        max_buffered_bytes
//	stored responses                               max_cache_bytes
//	verified tokens                                tokenCacheBytes
//	answers of forward_auth                        authAnswerBytes
//	rate limit buckets                             limiter.MaxBucketBytes
//	quota counters                                 quota.MaxBytes
//	blocks and overrides                           exceptions.MaxBytes
//	log lines                                      part of baseBytes
//
// logMemoryBudget adds those up. The following stores are rarely full, and must fit into the memory that is left:
//
//	connections without a request                  maxConns
//	HTTP/2 flow-control windows                    maxWindowBytes, on each side
//	compressors                                    half of max_buffered_bytes
//	evicted responses that are being sent          a quarter of max_cache_bytes
//	a list of the usage                            maxListedCallers
//	large OpenAPI documents that are being loaded  4
//	buffers and pipes for large bodies             4 MiB, 4 MiB for WebSockets, 8 MiB in the kernel
//	responses to /metrics                          8
//	spans; pending Redis calls                     4,096; 4,096 for each batcher
//	lockouts; invalidations                        50,000; 5,000
//
// The configuration itself is not planned for, nor what each route and backend needs: its metrics, and its idle
// connections, which take a few KiB each, and at most about 100, for connections.idle_timeout_ms.
const (
	baseBytes    = 18 << 20  // a node without requests, with its queue of log lines
	requestBytes = 100 << 10 // one request or event stream; large headers need more

	// The memory limit is divided by each of these numbers to get the default of a setting. The defaults leave about a
	// quarter of the limit free, because with less, the garbage collector would run all the time. If all caches are
	// full too, they leave a tenth, most of which a full list of blocks would take.
	cacheShare      = 8         // for max_cache_bytes
	bodiesShare     = 8         // for max_buffered_bytes
	tokenCacheShare = 8         // for the cache of verified tokens, which has no setting
	authAnswerShare = 32        // for the cached answers of forward_auth, which have no setting either
	limitPerRequest = 256 << 10 // for max_in_flight
	limitPerConn    = 256 << 10 // for connections without a request; after an upload over TLS, each keeps about 55 KiB

	// One client's connections get a quarter of the memory limit. Its WebSockets and event streams do not count as
	// connections, and get another quarter through max_in_flight_per_client. So one address holds about half of
	// the limit, besides what it puts into the caches and counters. tests/node/memory measures that.
	clientShare = 4
)

// loadConfig calls [config.LoadContents], and then lowers the defaults that would not fit the memory limit.
func (o *Options) loadConfig(contents file.Contents) (*config.Config, error) {
	cfg, err := config.LoadContents(contents, o.Lookup)
	if err != nil || o.MemoryLimit == 0 {
		return cfg, err
	}

	lowerDefault := func(key string, value *int, limit int) {
		if !cfg.Source().IsSet(key) {
			*value = min(*value, max(limit, 1))
		}
	}

	lowerDefault("server.max_cache_bytes", &cfg.Server.MaxCacheBytes, o.MemoryLimit/cacheShare)
	lowerDefault("server.max_buffered_bytes", &cfg.Server.MaxBufferedBytes, o.MemoryLimit/bodiesShare)
	lowerDefault("server.max_in_flight", &cfg.Server.MaxInFlight, o.MemoryLimit/limitPerRequest)
	lowerDefault("server.max_connections_per_client", &cfg.Server.MaxConnectionsPerClient,
		o.MemoryLimit/clientShare/limitPerConn)
	return cfg, nil
}

// maxConns returns how many client connections, and HTTP/2 streams, the memory limit allows. It is higher than
// max_in_flight, so that clients beyond that limit are still accepted and get a 503, instead of waiting in the listen
// backlog.
func (n *Node) maxConns() int {
	if n.options.MemoryLimit == 0 {
		return math.MaxInt
	}
	return n.pipeline.Snapshot().Config.Server.MaxInFlight + n.options.MemoryLimit/limitPerConn
}

// tokenCacheBytes returns the size of the cache of verified tokens.
func (o *Options) tokenCacheBytes() int {
	if o.MemoryLimit == 0 {
		return auth.DefaultCacheBytes
	}
	return min(auth.DefaultCacheBytes, o.MemoryLimit/tokenCacheShare)
}

// authAnswerBytes returns the memory for the cached answers of all authorization services.
func (o *Options) authAnswerBytes() int {
	if o.MemoryLimit == 0 {
		return forwardauth.DefaultStoreBytes
	}
	return min(forwardauth.DefaultStoreBytes, o.MemoryLimit/authAnswerShare)
}

// maxListedCallers returns how many callers a list of the usage can have. With short keys, such a list needs about a
// sixth of the memory limit for a few seconds.
func (o *Options) maxListedCallers() int {
	const (
		withoutMemoryLimit = 2_000_000
		limitPerCaller     = 2 << 10
	)

	if o.MemoryLimit == 0 {
		return withoutMemoryLimit
	}
	return min(o.MemoryLimit/limitPerCaller, withoutMemoryLimit)
}

// maxWindowBytes returns how much the HTTP/2 flow-control windows can grow in total. Client connections and upstream
// connections each get this much.
func maxWindowBytes(c *config.Server) int { return c.MaxBufferedBytes / 4 }

// logMemoryBudget logs how much memory a configuration may need, and warns if that exceeds the memory limit.
func (n *Node) logMemoryBudget(snapshot *routes.Snapshot) {
	if err := n.options.MemoryLimitErr; err != nil {
		n.log.Warn().Err(err).Msg("cannot derive GOMEMLIMIT from the cgroup")
	}

	limit := n.options.MemoryLimit
	if limit == 0 {
		return
	}

	cfg := &snapshot.Config.Server
	requests := min(cfg.MaxInFlight, math.MaxInt32) // an unlimited max_in_flight would overflow below
	needed := baseBytes + limiter.MaxBucketBytes + exceptions.MaxBytes + cfg.MaxBufferedBytes + requests*requestBytes
	if snapshot.Limits.HasQuota() {
		needed += quota.MaxBytes
	}
	if snapshot.HasCache {
		needed += cfg.MaxCacheBytes
	}
	authenticates := func(r *routes.Route) bool { return r.Config.Authenticates() }
	if slices.ContainsFunc(snapshot.Routes, authenticates) {
		needed += n.options.tokenCacheBytes()
	}
	cachesAnswers := func(r *routes.Route) bool { return r.Config.ForwardAuth != nil && r.Config.ForwardAuth.TTLS > 0 }
	if slices.ContainsFunc(snapshot.Routes, cachesAnswers) {
		needed += n.options.authAnswerBytes()
	}

	log := n.log.With().
		Int("gomemlimit_bytes", limit).
		Str("gomemlimit_source", n.options.MemoryLimitSource).
		Int("needed_bytes", needed).
		Int("max_in_flight", cfg.MaxInFlight).
		Int("max_buffered_bytes", cfg.MaxBufferedBytes).
		Int("max_cache_bytes", cfg.MaxCacheBytes).
		Logger()
	if needed > limit {
		log.Warn().Msg("memory budget exceeds the memory limit; " +
			"raise the limit, or lower these keys of the server section")
	} else {
		log.Info().Msg("memory budget")
	}
}
