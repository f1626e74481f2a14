package status

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// This file reports what is slow: as problems for the whole cluster, and as events and log lines for this node.
// Packages redisclient and proxy decide what counts as slow.

// slowRedisProblems returns one problem for all members whose Redis is slow. A member that does without Redis is left
// out, because it has a worse problem.
func slowRedisProblems(view *View) []Problem {
	const maxNamed = 5

	var names, times []string
	var longest float64
	for _, m := range view.Members {
		if m.IsRedisSlow && m.Mode == limiter.ModeRedis {
			names = append(names, m.Name)
			times = append(times, m.Name+" "+FormatMS(m.RedisMS))
			longest = max(longest, m.RedisMS)
		}
	}

	const cause = "that is over a quarter of redis.timeout_ms, and each check in Redis waits for it"
	switch {
	case len(names) == 0:
		return nil
	case len(names) == 1:
		text := "Redis takes " + FormatMS(longest) + " on node " + names[0]
		return []Problem{{Kind: "redis", Subject: names[0], Text: text, Cause: cause}}
	case len(names) > maxNamed:
		times = append(times[:maxNamed], "...")
	}

	text := fmt.Sprintf("Redis takes up to %s on %d nodes", FormatMS(longest), len(names))
	return []Problem{{Kind: "redis", Text: text, Cause: cause + " (" + strings.Join(times, ", ") + ")"}}
}

// overloadProblems returns one problem for each member that sheds load. The requests that it drops are in no route's
// statistics.
func overloadProblems(view *View) []Problem {
	var problems []Problem
	for _, m := range view.Members {
		if m.IsOverloaded {
			problems = append(problems, Problem{
				Kind:    "node",
				Subject: m.Name,
				Text:    "node " + m.Name + " is overloaded",
				Cause:   "it sheds the requests that its CPU cannot handle; add CPU or nodes, or block a flood",
			})
		}
	}
	return problems
}

// cpuNotes returns one note for all members that are short of CPU. That is no degradation, because their limits stay
// exact, and because any stranger can cause it.
func cpuNotes(view *View) []Problem {
	var names []string
	var longest float64
	for _, m := range view.Members {
		if m.CPULagMS > 0 {
			names = append(names, m.Name)
			longest = max(longest, m.CPULagMS)
		}
	}

	cause := "each step of a request waits up to " + FormatMS(longest) + "; add CPU or nodes, or block a flood"
	switch len(names) {
	case 0:
		return nil
	case 1:
		return []Problem{{Kind: "node", Subject: names[0], Text: "node " + names[0] + " is short of CPU", Cause: cause}}
	}

	text := fmt.Sprintf("%d nodes are short of CPU (%s)", len(names), joinFirst(names))
	return []Problem{{Kind: "node", Text: text, Cause: cause}}
}

// slowBackendProblems lists the slow backends, unless they already have one of the listed problems.
func slowBackendProblems(view *View, listed []Problem) (problems []Problem) {
	for _, b := range view.Backends {
		isListed := func(p Problem) bool { return p.Subject == b.Backend }
		if b.Slow == nil || slices.ContainsFunc(listed, isListed) {
			continue
		}

		text := "backend " + b.Backend + affectedRoutes(view, b.Upstream) + " " + describeSlowness(b.Slow)
		problems = append(problems, Problem{Kind: "backend", Subject: b.Backend, Text: text})
	}
	return problems
}

// describeSlowness returns the rest of a sentence that begins with the backend.
func describeSlowness(s *pool.Slowness) string {
	text := "takes " + FormatMS(s.MS) + ", and the others " + FormatMS(s.OthersMS)
	if s.IsAvoided {
		text += "; it gets few requests"
	}
	return text
}

// slowParts is what this node finds slow. The verdicts of other members cannot be events, because they arrive only
// while somebody looks.
type slowParts struct {
	node     string
	redis    redisclient.RoundTrip
	backends map[string]*pool.Slowness // only the slow ones, by name
}

func newSlowParts(node string, redis redisclient.RoundTrip, backends []pool.BackendStatus) slowParts {
	parts := slowParts{node: node, redis: redis, backends: map[string]*pool.Slowness{}}
	for _, b := range backends {
		if b.Slow != nil {
			parts.backends[b.Backend] = b.Slow
		}
	}
	return parts
}

// backendsNotIn returns the sorted names of the slow backends that other lacks.
func (p slowParts) backendsNotIn(other slowParts) []string {
	isInOther := func(name string) bool { return other.backends[name] != nil }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.backends)), isInOther)
}

// diffSlowParts logs and emits events for what has become slow, or no longer counts as slow. The latter is not always a
// recovery: a backend may also have stopped responding, or getting requests.
func diffSlowParts(before, after slowParts, emit emitFunc, log *zerolog.Logger) {
	switch {
	case after.redis.IsSlow && !before.redis.IsSlow:
		took := milliseconds(after.redis.Median)
		emit("redis", severityError, "Redis slow", after.node, "Redis takes %s", FormatMS(took))
		log.Warn().RawJSON("latency_ms", telemetry.AppendMillis(nil, after.redis.Median)).Msg("redis: slow")

	case before.redis.IsSlow && !after.redis.IsSlow:
		emit("redis", severityInfo, "slowness ended", after.node, "Redis no longer counts as slow")
		log.Info().Msg("redis: no longer counts as slow")
	}

	for _, name := range after.backendsNotIn(before) {
		s := after.backends[name]
		emit("backend", severityError, "backend slow", name, "%s", describeSlowness(s))
		log.Warn().
			Str("backend", name).
			RawJSON("latency_ms", telemetry.AppendMillis(nil, fromMilliseconds(s.MS))).
			RawJSON("others_ms", telemetry.AppendMillis(nil, fromMilliseconds(s.OthersMS))).
			Bool("avoided", s.IsAvoided).
			Msg("backend is slow")
	}

	for _, name := range before.backendsNotIn(after) {
		emit("backend", severityInfo, "slowness ended", name, "no longer counts as slow")
		log.Info().Str("backend", name).Msg("backend no longer counts as slow")
	}
}

// FormatMS formats milliseconds for people, such as "0.3 ms", "40 ms" or "1.5 s".
func FormatMS(ms float64) string {
	switch {
	case ms >= 999.5:
		return strconv.FormatFloat(ms/1000, 'f', 1, 64) + " s"
	case ms >= 9.95:
		return strconv.FormatFloat(ms, 'f', 0, 64) + " ms"
	}
	return strconv.FormatFloat(max(ms, 0.1), 'f', 1, 64) + " ms"
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func fromMilliseconds(ms float64) time.Duration {
	return time.Duration(math.Round(ms*1000)) * time.Microsecond
}
