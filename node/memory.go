package node

import "math"

// LogMemoryLimit logs the soft memory limit of the Go runtime in bytes, which is [math.MaxInt64] if there is none. err
// is why the limit of the cgroup could not be applied, or nil.
func (n *Node) LogMemoryLimit(limit int64, err error) {
	if err != nil {
		n.log.Warn().Err(err).Msg("cannot derive GOMEMLIMIT from the cgroup")
	}
	if limit == math.MaxInt64 {
		return
	}
	n.log.Info().Int64("gomemlimit_bytes", limit).Msg("memory limit in use")
	snapshot := n.pipeline.Snapshot()
	needed := int64(snapshot.Config.Server.MaxCacheBytes)*3/2 + 60<<20 // the rule of docs/reference/cache.md
	if n.cache != nil && snapshot.HasCache && limit < needed {
		n.log.Warn().Int64("gomemlimit_bytes", limit).Int64("needed_bytes", needed).
			Msg("memory limit is too low for a full cache; raise it or lower server.max_cache_bytes")
	}
}
