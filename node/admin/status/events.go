package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// Event is something that changed in the cluster, as seen by this node.
type Event struct {
	At       time.Time `json:"at"`
	Kind     string    `json:"kind"` // node, redis, config, breaker or cache
	Severity string    `json:"severity"`
	Subject  string    `json:"subject"`
	Text     string    `json:"text"`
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
}

func (c *Collector) clusterState() clusterState {
	o := &c.options
	s := clusterState{
		members:  map[string]cluster.Member{},
		breakers: map[string]Breaker{},
		purges:   map[string]cache.KnownPurge{},
	}
	for _, m := range o.Cluster.Members() {
		s.members[m.Name] = m
	}
	for _, b := range o.Backends.Breakers() {
		s.breakers[b.Backend] = newBreaker(b)
	}
	if o.Cache != nil {
		for _, p := range o.Cache.Purges() {
			s.purges[p.ID] = p
		}
	}
	return s
}

// emitFunc records an event.
type emitFunc func(kind, severity, subject, format string, args ...any)

// diffStates returns the events between two states, always in the same order.
func diffStates(before, after clusterState) []Event {
	var events []Event
	emit := func(kind, severity, subject, format string, args ...any) {
		events = append(events, Event{Kind: kind, Severity: severity, Subject: subject, Text: fmt.Sprintf(format, args...)})
	}
	diffMembers(before.members, after.members, emit)
	diffConfigs(before.members, after.members, emit)
	diffBreakers(before.breakers, after.breakers, emit)
	for _, id := range slices.Sorted(maps.Keys(after.purges)) {
		if _, known := before.purges[id]; !known {
			emit("cache", severityInfo, "cache", "purged through %s: %s", after.purges[id].By, after.purges[id].Purge)
		}
	}
	return events
}

func diffMembers(before, after map[string]cluster.Member, emit emitFunc) {
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, isMember := after[name]; isMember {
			continue
		}
		if before[name].Draining {
			emit("node", severityInfo, name, "left the cluster")
		} else {
			emit("node", severityError, name, "failed")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(after)) {
		now := after[name]
		was, known := before[name]
		if !known {
			emit("node", severityOK, name, "joined the cluster%s", withPrefix(" at ", now.Address))
		}
		if now.Draining && !was.Draining {
			emit("node", severityInfo, name, "is draining")
		}
		switch {
		case !known || was.WithoutRedis == now.WithoutRedis:
		case now.WithoutRedis:
			emit("redis", severityError, name, "Redis unavailable, using local limits")
		default:
			emit("redis", severityOK, name, "Redis available again")
		}
	}
}

func diffConfigs(before, after map[string]cluster.Member, emit emitFunc) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		was := before[name]
		now := after[name]
		if was.ConfigHash == "" || now.ConfigHash == "" {
			continue
		}
		if was.ConfigHash != now.ConfigHash {
			emit("config", severityInfo, name, "loaded configuration %s", shortHash(now.ConfigHash))
		}
		if now.Rejected && !was.Rejected {
			emit("config", severityError, name, "rejected a changed file, keeping the current configuration")
		}
	}
	switch was, now := countConfigs(before), countConfigs(after); {
	case now > 1 && was < 2:
		emit("config", severityError, "cluster", "nodes run %d different configurations", now)
	case now == 1 && was > 1:
		emit("config", severityOK, "cluster", "all nodes run the same configuration")
	}
}

func countConfigs(members map[string]cluster.Member) int {
	hashes := map[string]bool{}
	for _, m := range members {
		if m.ConfigHash != "" {
			hashes[m.ConfigHash] = true
		}
	}
	return len(hashes)
}

func diffBreakers(before, after map[string]Breaker, emit emitFunc) {
	for _, backend := range slices.Sorted(maps.Keys(after)) {
		was := before[backend]
		now := after[backend]
		switch {
		case now.isOpen() && !was.isOpen():
			emit("breaker", severityError, backend, "breaker opened%s", withPrefix(", by ", strings.Join(now.By, ", ")))
		case !now.isOpen() && was.isOpen():
			emit("breaker", severityOK, backend, "breaker closed")
		}
		switch {
		case now.Override != nil && (was.Override == nil || *was.Override != *now.Override):
			o := now.Override
			emit("breaker", severityInfo, backend, "forced %s through %s until %s", o.State, o.By, o.Until.UTC().Format("15:04:05 UTC"))
		case now.Override == nil && was.Override != nil:
			emit("breaker", severityInfo, backend, "no longer forced %s", was.Override.State)
		}
	}
	for _, backend := range slices.Sorted(maps.Keys(before)) {
		if _, used := after[backend]; !used && before[backend].isOpen() {
			emit("breaker", severityInfo, backend, "no longer in use, its breaker was open")
		}
	}
}

func (b Breaker) isOpen() bool {
	return b.State == breaker.Open.String() || b.State == breaker.HalfOpen.String()
}

// withPrefix returns prefix and text, and "" if the text is empty.
func withPrefix(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

func shortHash(hash string) string { return hash[:min(len(hash), 8)] }
