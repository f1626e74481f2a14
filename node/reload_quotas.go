package node

import (
	"context"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// compileFirst is [reloader.compile] for the configuration with which the node starts. It refuses no edit of a quota,
// because `gateway check` cannot foresee that, and the node has no other configuration to keep.
func (r *reloader) compileFirst(cfg *config.Config) (*routes.Snapshot, assignment, error) {
	assigned := r.quotaIDs.resolveFirst(routes.DescribeQuotas(cfg))
	snapshot, err := r.node.pipeline.Compile(cfg, assigned.quotas...)
	return snapshot, assigned, err
}

// compile compiles a configuration with the IDs under which its quotas count. It changes nothing that is in use.
func (r *reloader) compile(cfg *config.Config) (*routes.Snapshot, assignment, error) {
	described := routes.DescribeQuotas(cfg)
	if len(described) > 0 {
		r.quotaIDs.syncBriefly(r.mayReachRedis())
	}

	assigned, err := r.quotaIDs.assign(described)
	if err != nil {
		return nil, assignment{}, err
	}

	snapshot, err := r.node.pipeline.Compile(cfg, assigned.quotas...)
	return snapshot, assigned, err
}

// mayReachRedis reports whether a call to Redis is worth waiting for. A starting node does not know yet, so it tries.
func (r *reloader) mayReachRedis() bool {
	return r.node.pipeline.Snapshot() == nil || r.node.limiter.Mode() != limiter.ModeLocal
}

// recordQuotas stores the IDs of the quotas. Call it before anything is counted under them.
func (r *reloader) recordQuotas(assigned assignment) {
	r.quotas = assigned
	r.quotaIDs.record(assigned)

	hasQuotas := len(assigned.quotas) > 0 || len(assigned.previous) > 0
	if hasQuotas && !assigned.isGuess {
		r.quotaIDs.syncBriefly(r.mayReachRedis())
	}
}

// logQuotaEdits logs what a configuration does to the counts of the quotas that it replaces.
func (r *reloader) logQuotaEdits(replaced []quotaid.Quota, assigned assignment) {
	log := r.node.log.With().Int("loads", r.loads).Logger()

	for _, warning := range slices.Concat(assigned.warnings, quotaid.Diff(replaced, assigned.quotas)) {
		log.Warn().Str("warning", warning).Msg("config change affects customers")
	}

	defaultIDs := map[string]string{}
	for _, q := range replaced {
		defaultIDs[q.ID] = q.DefaultID
	}
	for _, q := range assigned.quotas {
		if former, isKept := defaultIDs[q.ID]; isKept && former != q.DefaultID {
			log.Info().Str("key", q.Setting).Msg("edited quota keeps its counts")
		}
	}
}

// followQuotaIDs keeps the IDs of the quotas equal to those of the other nodes, until ctx is canceled. It also restores
// the table in a Redis that has lost it.
func (r *reloader) followQuotaIDs(ctx context.Context) {
	ticker := time.NewTicker(quotaIDsInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-r.quotaIDs.gossiped:
		}

		if !r.node.pipeline.Snapshot().Limits.HasQuota() {
			continue
		}

		r.quotaIDs.sync(ctx, r.mayReachRedis())
		if err := r.reassignQuotas(); err != nil {
			r.node.log.Error().Err(err).Msg("cannot count quotas under the same IDs as the other nodes")
		}
	}
}

// reassignQuotas compiles the running configuration again if the table now has other IDs for its quotas. That happens
// if the node has loaded it without knowing of an earlier edit.
func (r *reloader) reassignQuotas() error {
	if !r.mu.TryLock() {
		return nil // a reload is assigning the IDs
	}
	defer r.mu.Unlock()

	cfg := r.node.pipeline.Snapshot().Config
	assigned := r.quotaIDs.resolve(routes.DescribeQuotas(cfg))
	if assigned.isGuess {
		return nil
	}

	countsAlike := func(a, b quotaid.Quota) bool { return a.ID == b.ID && slices.Equal(a.KeyBy, b.KeyBy) }
	hasChanged := !slices.EqualFunc(r.quotas.quotas, assigned.quotas, countsAlike)
	if hasChanged {
		snapshot, err := r.node.pipeline.Compile(cfg, assigned.quotas...)
		if err != nil {
			return err
		}

		r.node.pipeline.Use(snapshot)
		select {
		case <-r.node.started:
			r.node.log.Warn().Msg("quotas now count under the IDs that the other nodes use; " +
				"their usage lacks the requests that this node has admitted without knowing these IDs")
		default: // it has admitted none yet
		}
	}

	if r.quotas.isGuess || (hasChanged && len(assigned.warnings) > 0) {
		r.logQuotaEdits(assigned.previous, assigned)
	}
	if r.quotas.isGuess || hasChanged {
		r.quotas = assigned
		r.quotaIDs.record(assigned) // the next sync stores it
	}
	return nil
}
