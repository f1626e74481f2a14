package node

import (
	"math"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// The memory budget, see docs/operate/tuning.md. The sizes are allocated bytes, which the garbage collector counts, and
// not resident ones. tests/system/bench/container measures them.
const (
	baseBytes    = 48 << 20  // a node without requests, with its queue of log lines and its rate limit buckets
	requestBytes = 100 << 10 // an event stream needs up to 72 KiB, and large headers need more

	// The defaults leave about a quarter of the limit free. With less, the garbage collector runs without a pause.
	cacheShare      = 8 // the limit is divided by it
	bodiesShare     = 8
	limitPerRequest = 256 << 10
	limitPerConn    = 256 << 10 // for connections without a request; after an upload over TLS, each keeps about 55 KiB
)

// loadConfig is [config.LoadContents], and lowers the defaults that would not fit the memory limit.
func (o *Options) loadConfig(contents file.Contents) (*config.Config, error) {
	cfg, err := config.LoadContents(contents, o.Lookup)
	if err != nil || o.MemoryLimit == 0 {
		return cfg, err
	}
	lower := func(key string, value *int, most int) {
		if !cfg.Source().IsSet(key) {
			*value = min(*value, max(most, 1))
		}
	}
	lower("server.max_cache_bytes", &cfg.Server.MaxCacheBytes, o.MemoryLimit/cacheShare)
	lower("server.max_buffered_bytes", &cfg.Server.MaxBufferedBytes, o.MemoryLimit/bodiesShare)
	lower("server.max_in_flight", &cfg.Server.MaxInFlight, o.MemoryLimit/limitPerRequest)
	return cfg, nil
}

// maxConns returns how many client connections, and HTTP/2 streams, the memory limit allows. It exceeds max_in_flight,
// so that further clients get a 503 instead of waiting.
func (n *Node) maxConns() int {
	if n.options.MemoryLimit == 0 {
		return math.MaxInt
	}
	return n.pipeline.Snapshot().Config.Server.MaxInFlight + n.options.MemoryLimit/limitPerConn
}

// maxWindowBytes bounds the HTTP/2 flow-control windows for clients, and again for upstreams.
func maxWindowBytes(c *config.Server) int { return c.MaxBufferedBytes / 4 }

// logMemoryBudget logs what a configuration may need, and warns if that exceeds the memory limit.
func (n *Node) logMemoryBudget(s *routes.Snapshot) {
	if err := n.options.MemoryLimitErr; err != nil {
		n.log.Warn().Err(err).Msg("cannot derive GOMEMLIMIT from the cgroup")
	}
	limit := n.options.MemoryLimit
	c := &s.Config.Server
	if limit == 0 {
		return
	}
	needed := baseBytes + c.MaxBufferedBytes + min(c.MaxInFlight, math.MaxInt32)*requestBytes // it can be unlimited
	if s.HasCache {
		needed += c.MaxCacheBytes
	}
	log := n.log.With().Int("gomemlimit_bytes", limit).Int("needed_bytes", needed).Int("max_in_flight", c.MaxInFlight).
		Int("max_buffered_bytes", c.MaxBufferedBytes).Int("max_cache_bytes", c.MaxCacheBytes).Logger()
	if needed > limit {
		log.Warn().Msg("memory budget exceeds the memory limit; raise the limit, or lower these keys of the server section")
	} else {
		log.Info().Msg("memory budget")
	}
}
