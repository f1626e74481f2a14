package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/proxy/overload"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// Problem is something that is degraded now. The page and gateway status show the same list. One cause is one problem,
// however many nodes and routes it affects.
type Problem struct {
	Kind    string `json:"kind"`              // node, redis, config, backend, breaker, overload, route or certificate
	Subject string `json:"subject,omitempty"` // the name of the node, backend, upstream, route or domain; empty for several nodes
	Text    string `json:"text"`
	Cause   string `json:"cause,omitempty"` // can have several lines
}

// minRouteErrors is the minimum number of recent errors for a route to count as failing. One error is not an incident.
const minRouteErrors = 5

// findProblems returns what is degraded now, causes before their effects. known is [cluster.Peer.Known].
func findProblems(view *View, known int) []Problem {
	ofUpstreams := upstreamProblems(view)
	problems := slices.Concat(memberProblems(view, known), ofUpstreams, routeProblems(view, "5xx", ofUpstreams))
	for _, c := range view.Certificates {
		if c.Expires.Before(view.Now) {
			problems = append(problems, Problem{"certificate", c.Domain, "there is no valid certificate for " + c.Domain, ""})
		}
	}
	return cloneNonNil(problems)
}

// withWrongKey replaces the problems of unreachable nodes with their cause: this node cannot decrypt their gossip.
func withWrongKey(problems []Problem, self string) []Problem {
	problems = slices.DeleteFunc(problems, func(p Problem) bool { return p.Kind == "node" })

	return slices.Insert(problems, 0, Problem{
		Kind:    "node",
		Subject: self,
		Text:    "node " + self + " has a wrong or outdated cluster.secret_key",
		Cause:   "it misses all changes, and may accept deleted API keys; give it the key of the other nodes",
	})
}

func memberProblems(view *View, known int) (problems []Problem) {
	for _, m := range view.Lost {
		text := "node " + m.Name + " is lost"
		problems = append(problems, Problem{"node", m.Name, text, m.Address + " does not answer"})
	}
	if len(view.Members)+len(view.Lost) < known {
		text := fmt.Sprintf("only %d of %d nodes can be reached", len(view.Members), known)
		problems = append(problems, Problem{"node", "", text, "cluster.join has addresses that are not in the cluster"})
	}
	var local, drifted []string
	redisFailure, rejected := "", map[string][]string{} // by their errors
	for _, m := range view.Members {
		if view.Redis.Configured && m.Mode == limiter.ModeLocal {
			local, redisFailure = append(local, m.Name), cmp.Or(redisFailure, m.RedisFailure)
		}
		if m.Config.Result == ResultRejected { // which explains its drift
			cause := strings.Join(m.Config.Errors, "\n")
			rejected[cause] = append(rejected[cause], m.Name)
		} else if m.Drifted {
			drifted = append(drifted, m.Name)
		}
	}
	add := func(kind, format, cause string, names []string) {
		switch {
		case len(names) == 1:
			problems = append(problems, Problem{kind, names[0], fmt.Sprintf(format, "node "+names[0]), cause})
		case len(names) > 1:
			problems = append(problems, Problem{kind, "", fmt.Sprintf(format, fmt.Sprint(len(names), " nodes")), cause})
		}
	}
	add("redis", "no Redis on %s, so limits are local", redisFailure, local)
	for _, cause := range slices.Sorted(maps.Keys(rejected)) {
		add("config", "the reload has failed on %s", cause, rejected[cause])
	}
	add("config", "the configuration of %s differs from the majority", "", drifted)
	return problems
}

func upstreamProblems(view *View) (problems []Problem) {
	texts := map[pool.Health]string{
		pool.Unhealthy:   "fails its health check",
		pool.Unreachable: "cannot be reached",
		pool.Unresolved:  "has no address",
	}
	backends := map[string]Backend{}
	for _, b := range view.Backends {
		backends[b.Backend] = b
		if b.Health.IsDown() {
			text := "backend " + b.Backend + " " + texts[b.Health]
			problems = append(problems, Problem{"backend", b.Backend, text, b.LastError})
		}
	}
	for _, b := range view.Breakers {
		backend := backends[b.Backend]
		isOpenElsewhere := !b.isOpen() && len(b.By) > 0 && b.Override == nil
		if (b.isOpen() || isOpenElsewhere) && !backend.Health.IsDown() { // one problem for each backend
			text := "the breaker of " + b.Backend + " is open"
			cause := backend.LastError
			if isOpenElsewhere {
				text += " on " + strings.Join(b.By, ", ")
			}
			if b.Override != nil {
				cause = "forced " + b.Override.State + " through " + b.Override.By
			}
			problems = append(problems, Problem{"breaker", b.Backend, text, cause})
		}
	}
	for _, o := range view.Overload {
		text := "upstream " + o.Upstream + " is overloaded"
		if o.Mode == overload.Measuring {
			text = "upstream " + o.Upstream + " has slowed down, and may be overloaded"
		}
		cause := fmt.Sprintf("%d requests in flight, %d queued", o.Running, o.Waiting)
		if len(o.Callers) > 0 {
			cause += "; the heaviest caller is " + o.Callers[0].Name
		}
		problems = append(problems, Problem{"overload", o.Upstream, text, cause})
	}
	return problems
}

// failingClass returns 5xx or 4xx if a route with these recent responses fails, and otherwise "". Clients cause some
// 4xx all the time, so these are only worth a note if hardly any request succeeds.
func failingClass(r Responses) string {
	switch failed := r.Errors + r.ClientErrors; {
	case r.Errors >= minRouteErrors && 2*r.Errors >= r.Requests:
		return "5xx"
	case r.ClientErrors >= minRouteErrors && 10*failed >= 9*r.Requests:
		return "4xx"
	}
	return ""
}

// routeProblems lists the routes that fail with a class of statuses, unless the problems of their upstreams say why.
func routeProblems(view *View, class string, ofUpstreams []Problem) []Problem {
	hasProblem := map[string]bool{}
	isDown := map[string]bool{}
	for _, p := range ofUpstreams {
		hasProblem[p.Subject] = true
	}
	for _, b := range view.Backends {
		othersAreDown, hasOthers := isDown[b.Upstream]
		isDown[b.Upstream] = (othersAreDown || !hasOthers) && (hasProblem[b.Backend] || hasProblem[b.Upstream])
	}
	works := func(upstream string) bool { return !isDown[upstream] }
	problems := []Problem{} // an empty list in JSON, not null
	for _, r := range view.Routes {
		if r.Failing != class || (len(r.Upstreams) > 0 && !slices.ContainsFunc(slices.Concat(r.Upstreams, r.Backups), works)) {
			continue
		}
		failed := r.Recent.Errors
		if class == "4xx" {
			failed = r.Recent.ClientErrors
		}
		text := fmt.Sprintf("route %s answers %d of %d requests with %s", r.Route, failed, r.Recent.Requests, class)
		problems = append(problems, Problem{"route", r.Route, text, likelyCause(view, &r)})
	}
	slices.SortStableFunc(problems, func(a, b Problem) int { return cmp.Compare(a.Subject, b.Subject) })
	return slices.Compact(problems) // routes with the same label share their counters
}

// likelyCause returns the most frequent recent refusal that fits the errors of a route.
func likelyCause(view *View, route *Route) string {
	var count uint64
	cause := withPrefix("no refusal is listed; look at the upstream ", strings.Join(route.Upstreams, ", "))
	for _, r := range view.Refusals {
		isRecent := view.Now.Sub(r.At) <= maxRecentSeconds*time.Second
		if r.Route == route.Route && isRecent && r.Count > count && fmt.Sprintf("%dxx", r.Status/100) == route.Failing {
			cause = fmt.Sprint(r.Status, " ", r.Cause)
			count = r.Count
		}
	}
	return cause
}
