package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Event is something that changed in the cluster, as seen by this node.
type Event struct {
	At       time.Time `json:"at"`
	Kind     string    `json:"kind"` // node, redis, config, backend, breaker, bulkhead or cache
	Severity string    `json:"severity"`
	Subject  string    `json:"subject"`
	Text     string    `json:"text"`
	Mark     string    `json:"mark"` // its label in the chart, such as "Redis down"
}

// The severities of an event.
const (
	severityOK    = "ok"
	severityError = "error"
	severityInfo  = "info"
)

// clusterState is a snapshot of the cluster. Events are the differences between two snapshots.
type clusterState struct {
	members  map[string]cluster.Member
	breakers map[string]Breaker
	purges   map[string]cache.KnownPurge
	slow     slowParts

	// fullBulkheads has the shares of this node that are used up.
	fullBulkheads []budget.Share

	// unresolved has the error for each upstream whose name does not resolve on this node.
	unresolved map[string]string

	// isLost tells a failed member from one that has left. A short drain can begin and end between two snapshots.
	isLost func(name string) bool
}

func (c *Collector) clusterState(backends []pool.BackendStatus) clusterState {
	opts := &c.options
	state := clusterState{
		members:  map[string]cluster.Member{},
		breakers: map[string]Breaker{},
		purges:   map[string]cache.KnownPurge{},
		isLost:   opts.Cluster.IsLost,

		unresolved: map[string]string{},
	}

	for _, m := range opts.Cluster.Members() {
		state.members[m.Name] = m
	}
	for _, b := range opts.Backends.Breakers() {
		state.breakers[b.Backend] = newBreaker(b)
	}
	for _, b := range backends {
		if b.Health == pool.Unresolved {
			state.unresolved[b.Backend] = telemetry.Sanitize(b.LastError)
		}
	}
	if opts.Cache != nil {
		for _, p := range opts.Cache.Purges() {
			state.purges[p.ID] = p
		}
	}

	return state
}

// emitFunc records an event.
type emitFunc func(kind, severity, mark, subject, format string, args ...any)

// diffStates returns the events that describe what has changed between two snapshots, in a deterministic order. It
// also logs the changes that no other component logs.
func diffStates(before, after clusterState, log *zerolog.Logger) []Event {
	var events []Event
	emit := func(kind, severity, mark, subject, format string, args ...any) {
		text := fmt.Sprintf(format, args...)
		events = append(events, Event{Kind: kind, Severity: severity, Subject: subject, Text: text, Mark: mark})
	}

	diffMembers(before.members, after.members, after.isLost, emit)
	diffConfigs(before.members, after.members, emit)
	diffUnresolved(before.unresolved, after.unresolved, emit)
	diffBreakers(before.breakers, after.breakers, emit)
	diffSlowParts(before.slow, after.slow, emit, log)
	diffBulkheads(before.fullBulkheads, after.fullBulkheads, emit, log)
	for _, id := range slices.Sorted(maps.Keys(after.purges)) {
		if _, known := before.purges[id]; !known {
			emit("cache", severityInfo, "cache purged",
				"cache", "purged through %s: %s", after.purges[id].By, after.purges[id].Purge)
		}
	}

	return events
}

// diffMembers emits events for the members that have left, failed, joined or begun to drain, and for those that have
// lost or regained Redis.
func diffMembers(before, after map[string]cluster.Member, isLost func(name string) bool, emit emitFunc) {
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, isMember := after[name]; isMember {
			continue
		}
		if isLost(name) {
			emit("node", severityError, "node lost", name, "failed")
		} else {
			emit("node", severityInfo, "node left", name, "left the cluster")
		}
	}

	for _, name := range slices.Sorted(maps.Keys(after)) {
		now := after[name]
		was, known := before[name]
		if !known {
			emit("node", severityOK, "node joined", name, "joined the cluster%s", withPrefix(" at ", now.Address))
		}
		if now.Draining && !was.Draining {
			emit("node", severityInfo, "node draining", name, "is draining")
		}

		if known && was.WithoutRedis != now.WithoutRedis {
			if now.WithoutRedis {
				emit("redis", severityError, "Redis down", name, "Redis unavailable, using local limits")
			} else {
				emit("redis", severityOK, "Redis back", name, "Redis available again")
			}
		}
	}
}

// diffConfigs emits an event when a member has loaded a different configuration or begun to reject its file, and when
// the members start or stop running different configurations.
func diffConfigs(before, after map[string]cluster.Member, emit emitFunc) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		was := before[name]
		now := after[name]
		if was.ConfigHash == "" || now.ConfigHash == "" {
			continue
		}

		if was.ConfigHash != now.ConfigHash {
			emit("config", severityInfo, "reloaded", name, "loaded configuration %s", shortHash(now.ConfigHash))
		}
		if now.Rejected && !was.Rejected {
			emit("config", severityError, "reload failed",
				name, "rejected a changed file, keeping the current configuration")
		}
	}

	versionsBefore := countConfigs(before)
	versionsAfter := countConfigs(after)
	switch {
	case versionsAfter > 1 && versionsBefore <= 1:
		emit("config", severityError, "drift", "cluster", "nodes run %d different configurations", versionsAfter)
	case versionsAfter == 1 && versionsBefore > 1:
		emit("config", severityOK, "drift ended", "cluster", "all nodes run the same configuration")
	}
}

// countConfigs returns how many different configurations the members run.
func countConfigs(members map[string]cluster.Member) int {
	hashes := map[string]bool{}
	for _, m := range members {
		if m.ConfigHash != "" {
			hashes[m.ConfigHash] = true
		}
	}
	return len(hashes)
}

// diffUnresolved emits events for the names that have stopped resolving, and for those whose error has ended. The
// latter is not always a recovery: a reload may also have removed the upstream.
func diffUnresolved(before, after map[string]string, emit emitFunc) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if _, isKnown := before[name]; !isKnown {
			emit("backend", severityError, "DNS failed", name, "does not resolve: %s", after[name])
		}
	}

	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, stillFails := after[name]; !stillFails {
			emit("backend", severityInfo, "DNS error ended", name, "no longer fails to resolve")
		}
	}
}

// diffBreakers emits events for the breakers that have opened or closed, whose override has changed, or that were
// removed while open.
func diffBreakers(before, after map[string]Breaker, emit emitFunc) {
	for _, backend := range slices.Sorted(maps.Keys(after)) {
		was := before[backend]
		now := after[backend]

		switch {
		case now.isOpen() && !was.isOpen():
			emit("breaker", severityError, "breaker opened",
				backend, "breaker opened%s", withPrefix(", by ", strings.Join(now.By, ", ")))
		case !now.isOpen() && was.isOpen():
			emit("breaker", severityOK, "breaker closed", backend, "breaker closed")
		}

		switch {
		case now.Override != nil && (was.Override == nil || *was.Override != *now.Override):
			until := now.Override.Until.UTC().Format("15:04:05 UTC")
			emit("breaker", severityInfo, "breaker overridden", backend, "forced %s through %s until %s",
				now.Override.State, now.Override.By, until)
		case now.Override == nil && was.Override != nil:
			emit("breaker", severityInfo, "override ended", backend, "no longer forced %s", was.Override.State)
		}
	}

	for _, backend := range slices.Sorted(maps.Keys(before)) {
		if _, used := after[backend]; !used && before[backend].isOpen() {
			emit("breaker", severityInfo, "backend removed", backend, "no longer in use, its breaker was open")
		}
	}
}

// isOpen reports whether the breaker is open or half-open.
func (b Breaker) isOpen() bool {
	return b.State == breaker.Open.String() || b.State == breaker.HalfOpen.String()
}

// withPrefix returns prefix followed by text, or "" if text is empty.
func withPrefix(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

func shortHash(hash string) string { return hash[:min(len(hash), 8)] }
