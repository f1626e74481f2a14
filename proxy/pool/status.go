package pool

import (
	"errors"
	"net"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

// Health summarizes the state of a backend for status displays. Load balancing does not use it.
type Health string

// The values of Health.
const (
	Unknown     Health = "unknown"     // no health check and no conclusive recent request
	Healthy     Health = "healthy"     // it passes its health check, or has answered its latest request
	Unreachable Health = "unreachable" // the latest request could not connect
	Unhealthy   Health = "unhealthy"   // it fails its health check
	Unresolved  Health = "unresolved"  // the last lookup of a host name has failed
)

// IsDown reports whether the backend is known not to work.
func (h Health) IsDown() bool { return h == Unreachable || h == Unhealthy || h == Unresolved }

// evidenceTTL is how long the result of the latest request determines the [Health] of a backend without health checks.
// After that, the health is Unknown.
const evidenceTTL = time.Minute

// BackendStatus is the health and the load of a backend.
type BackendStatus struct {
	Backend     string    `json:"backend"`
	Upstream    string    `json:"upstream"` // see [Pool.Name]
	Health      Health    `json:"health"`
	LastError   string    `json:"last_error,omitempty"` // from a request, a health check or a DNS lookup
	LastErrorAt time.Time `json:"last_error_at,omitzero"`
	Slow        *Slowness `json:"slow,omitempty"` // nil unless the backend is slow on some route

	// Requests counts the attempts that this node has sent so far, and Micros is their total duration in
	// microseconds.
	Requests, Micros uint64 `json:"-"`
}

// Slowness describes a backend that is much slower than the others of a route. Package proxy decides that.
type Slowness struct {
	MS        float64 `json:"ms"`        // the geometric mean of its latest successful requests
	OthersMS  float64 `json:"others_ms"` // the median of the other backends' means
	IsAvoided bool    `json:"avoided"`   // the balancer sends it few requests
}

// RecordLatency adds an attempt and its duration to the totals for the metrics and [Manager.Statuses].
func (b *Backend) RecordLatency(took time.Duration) {
	b.micros.Add(uint64(took.Microseconds()))
	b.requests.Add(1)
}

// failure is a failed request or health check.
type failure struct {
	err       error
	at        time.Time
	isDial    bool   // a request could not connect
	successes uint64 // Backend.successes at the failure, to detect whether a request has succeeded since
}

func (b *Backend) recordFailure(err error, isDial bool) {
	b.lastFailure.Store(&failure{err: err, at: b.now(), isDial: isDial, successes: b.successes.Load()})
}

// Statuses returns the health of all backends, in any order.
func (m *Manager) Statuses() []BackendStatus {
	var all []BackendStatus
	for _, p := range m.listPools() {
		p.mu.Lock()
		backends := *p.Backends()

		// If the name does not resolve, the pool itself is listed, beside any backends that it has kept.
		if lookup := p.lookupState(); lookup.Err != nil && p.dns.isFailing {
			all = append(all, unresolvedStatus(p.Name, lookup))
		}

		for _, b := range backends {
			all = append(all, b.status(p.Name, p.hasChecksLocked()))
		}
		p.mu.Unlock()
	}

	for host, lookup := range m.env.resolver.Unresolved() {
		all = append(all, unresolvedStatus("HTTPS_PROXY "+host, lookup))
	}
	return all
}

func unresolvedStatus(name string, lookup dns.State) BackendStatus {
	return BackendStatus{
		Backend:     name,
		Upstream:    name,
		Health:      Unresolved,
		LastError:   lookup.Err.Error(),
		LastErrorAt: lookup.UpdatedAt.UTC(),
	}
}

// status describes the backend for display. isChecked says whether its pool has health checks.
func (b *Backend) status(upstream string, isChecked bool) BackendStatus {
	status := BackendStatus{
		Backend:  b.Name,
		Upstream: upstream,
		Health:   Unknown,
		Requests: b.requests.Load(),
		Micros:   b.micros.Load(),
	}

	last := b.lastFailure.Load()
	if last != nil {
		status.LastError = last.err.Error()
		status.LastErrorAt = last.at.UTC()
		if op, ok := errors.AsType[*net.OpError](last.err); ok && op.Op == "dial" {
			status.LastError = op.Error() // the errors that wrap it only repeat the address
		}
	}

	// A failure only matters if it is recent, and no request has succeeded since.
	cutoff := b.now().Add(-evidenceTTL)
	hasJustFailed := last != nil && last.at.After(cutoff) && last.successes == b.successes.Load()
	hasJustSucceeded := !hasJustFailed && b.busyUntil.Load() > cutoff.UnixNano()

	switch {
	case !b.IsHealthy():
		status.Health = Unhealthy
	case isChecked, hasJustSucceeded:
		status.Health = Healthy
	case hasJustFailed && last.isDial:
		status.Health = Unreachable
	}
	return status
}
