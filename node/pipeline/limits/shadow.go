package limits

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	// MaxShadowCallers is how many callers a [ShadowResult] names.
	MaxShadowCallers = 5
	// maxCallerBytes bounds the name of a caller in a [ShadowResult].
	maxCallerBytes = 128
)

// ShadowResult is what a shadow limit would have done since its settings last changed, or since the node started.
type ShadowResult struct {
	// Rejected counts the requests that were admitted, but that the limit would have rejected.
	Rejected uint64 `json:"rejected"`
	// Callers has the bucket keys of the latest of these requests, newest first, masked as in the access log.
	Callers []string `json:"callers,omitempty"`
}

// ShadowName identifies the [ShadowResult] of a limit. It includes the limit's numbers, because a result says nothing
// about other numbers. It is empty unless the limit is a shadow limit.
func (l *Limit) ShadowName() string { return l.shadowName }

// shadowRejection is a shadow limit that would have rejected a request.
type shadowRejection struct {
	limit     *Limit
	bucketKey string
}

// noteShadowRejection records that a shadow limit would have rejected the request.
func (r *Reservations) noteShadowRejection(a *Allowance) {
	// A limit is checked twice if the caller's plan adds to its cost.
	isNoted := slices.ContainsFunc(r.shadows, func(s shadowRejection) bool { return s.limit.ID == a.rule.ID })
	if !isNoted {
		r.shadows = append(r.shadows, shadowRejection{limit: a.rule, bucketKey: a.Bucket.Key})
	}
}

// settleShadowRejections adds the request to the results of the shadow limits that would have rejected it. If another
// limit has rejected the request, enforcing them would have changed nothing, so it does not count.
func (r *Reservations) settleShadowRejections() {
	if !r.Decision.Allowed {
		r.shadows = nil
	}

	for _, s := range r.shadows {
		r.enforcer.shadows.add(s.limit, r.maskKey(s.bucketKey, s.limit.keys))
	}
}

// ShadowRejectedBy returns the IDs of the shadow limits that would have rejected the request. Call it after
// [Reservations.Settle].
func (r *Reservations) ShadowRejectedBy() (ids []string) {
	for _, s := range r.shadows {
		ids = append(ids, s.limit.ID)
	}
	return ids
}

// shadowLog holds the results of the shadow limits on this node. It is safe for concurrent use.
type shadowLog struct {
	rejections *prometheus.CounterVec

	mu      sync.Mutex
	results map[string]ShadowResult // by [Limit.ShadowName]; a Callers slice is replaced instead of changed
}

func newShadowLog(reg prometheus.Registerer) *shadowLog {
	return &shadowLog{
		results: map[string]ShadowResult{},
		rejections: metric.CounterVec(reg, "gateway_limiter_shadow_rejections_total",
			"Admitted requests that a shadow limit would have rejected.", "limit"),
	}
}

// add counts a request that a limit would have rejected. caller is empty for a global limit.
func (s *shadowLog) add(l *Limit, caller string) {
	s.rejections.WithLabelValues(l.ID).Inc()
	caller = telemetry.Sanitize(caller[:min(len(caller), maxCallerBytes)])

	s.mu.Lock()
	defer s.mu.Unlock()

	result := s.results[l.shadowName]
	result.Rejected++
	if caller != "" && !slices.Contains(result.Callers, caller) {
		// Copy the caller, because it can point into the buffers of the request.
		earlier := result.Callers[:min(len(result.Callers), MaxShadowCallers-1)]
		result.Callers = append([]string{strings.Clone(caller)}, earlier...)
	}
	s.results[l.shadowName] = result
}

// retain deletes the results of the limits that are not in the list, or that have other settings now.
func (s *shadowLog) retain(shadows []*Limit) {
	isCurrent := map[string]bool{}
	for _, l := range shadows {
		isCurrent[l.shadowName] = true
		s.rejections.WithLabelValues(l.ID) // so that the metric shows a limit that rejects nothing as 0
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	maps.DeleteFunc(s.results, func(name string, _ ShadowResult) bool { return !isCurrent[name] })
}

// ShadowResults returns the results of this node by [Limit.ShadowName]. It omits the limits that would have rejected
// nothing.
func (e *Enforcer) ShadowResults() map[string]ShadowResult {
	e.shadows.mu.Lock()
	defer e.shadows.mu.Unlock()

	return maps.Clone(e.shadows.results)
}
