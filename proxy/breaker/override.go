package breaker

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

// MaxOverride is the longest duration of an override.
const MaxOverride = 24 * time.Hour

// ErrUnknownBackend is returned for a backend that neither this node nor a peer uses.
var ErrUnknownBackend = errors.New("unknown backend")

// Mode is the state that an operator forces on a breaker.
type Mode uint8

// The modes of an override.
const (
	Auto        Mode = iota // no override
	ForceOpen               // reject all requests
	ForceClosed             // admit all requests
	modeCount
)

// ParseMode parses "open", "closed" or "auto".
func ParseMode(s string) (Mode, error) {
	for mode := range modeCount {
		if mode.String() == s {
			return mode, nil
		}
	}
	return 0, fmt.Errorf("must be one of open, closed, auto, got %q", s)
}

// String returns the name that [ParseMode] accepts.
func (m Mode) String() string { return [modeCount]string{"auto", "open", "closed"}[m] }

// override is a state that an operator has forced on a backend's breakers. It stays in effect until it expires, even if
// the node that received it (Issuer) leaves. The replicated map stores it as JSON, under the backend's name.
type override struct {
	Issuer  string    `json:"issuer"`
	Mode    Mode      `json:"mode"`
	Expires time.Time `json:"expires"`
}

// isInForce reports whether the override applies now. o can be nil.
func (o *override) isInForce(now time.Time) bool {
	return o != nil && o.Mode != Auto && now.Before(o.Expires)
}

// Override forces a breaker open or closed for at most [MaxOverride]. The mode Auto cancels an override, and ignores
// the duration. The change takes effect on this node at once; the caller must commit it so that it reaches the other
// nodes. The error wraps [ErrUnknownBackend] or [replicated.ErrFull], or describes an invalid duration.
func (g *Group) Override(backend string, mode Mode, duration time.Duration) (change replicated.Change, err error) {
	g.mu.Lock()
	isKnown := g.backends[backend] != nil
	g.mu.Unlock()

	switch {
	case mode == Auto:
		duration = 0
	case duration <= 0 || duration > MaxOverride:
		return change, fmt.Errorf("cannot override breaker of %s: duration must be positive and at most %v, got %v",
			backend, MaxOverride, duration)
	}
	if !isKnown {
		return change, fmt.Errorf("cannot override breaker of %s: %w", backend, ErrUnknownBackend)
	}

	now := g.options.Now()
	value, _ := json.Marshal(override{Issuer: g.options.Self, Mode: mode, Expires: now.Add(duration)}) // cannot fail

	// Keep the map entry for MaxOverride, even if this override is shorter. If the entry expired before a longer
	// override that it replaces, another node could bring that one back. See TestReplacedOverrideDoesNotReturn.
	change, err = g.overrides.Set(backend, value, now.Add(MaxOverride))
	if err != nil {
		return change, fmt.Errorf("cannot override breaker of %s: %w: at most %d backends can be overridden in a day",
			backend, err, maxOverrides)
	}
	return change, nil
}

// onOverride applies an entry of the replicated map. An entry that this release cannot read cancels the override.
func (g *Group) onOverride(e replicated.Entry) {
	o := new(override)
	if json.Unmarshal(e.Value, o) != nil || o.Mode >= modeCount {
		o = new(override)
	}
	now := g.options.Now()
	o.Expires = earlier(o.Expires, now.Add(MaxOverride)) // the issuer's clock can be far ahead

	g.mu.Lock()
	defer g.mu.Unlock()

	s := g.backendLocked(e.Key)
	s.override = o
	if s.breaker != nil {
		s.breaker.applyOverrideLocked(now)
	}
}

// applyOverrideLocked updates the breaker if its override was set, replaced or canceled, or has expired.
func (b *Breaker) applyOverrideLocked(now time.Time) {
	latest := b.backend.override
	inForce := latest
	if !latest.isInForce(now) {
		inForce = nil
	}
	if inForce == b.forced {
		return
	}

	to := Closed
	cause := CauseOverride
	switch {
	case inForce == nil:
		cause = CauseOverrideEnded
	case inForce.Mode == ForceOpen:
		to = Open
	}

	b.forced = inForce
	b.resetLocked()
	b.setStateLocked(to, cause, latest.Issuer, now)
	b.publishLocked(reportNone, now)
	b.updateFastPathLocked(now)
}
