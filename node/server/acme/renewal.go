package acme

import (
	"context"
	"errors"
	"hash/crc32"
	"math"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

// This file decides when a certificate is due.

const (
	// A node asks the CA again after its Retry-After, within these bounds. Let's Encrypt asks for twice a day.
	minSuggestionAge     = time.Minute
	defaultSuggestionAge = 6 * time.Hour
	maxSuggestionAge     = 12 * time.Hour
	// suggestionRetry is the pause after a call that has failed.
	suggestionRetry = time.Hour
)

// suggestion is when the CA wants a certificate to be renewed, according to its renewal information (ARI, RFC 9773).
// That is also how a CA announces a revocation. Each node asks for itself.
type suggestion struct {
	serial  string    // of the certificate
	renewAt time.Time // the zero time if the CA has not said
	askAt   time.Time // when to ask again
}

// isDue reports whether it is time to replace c, which is nil if there is no certificate.
func (d *domainState) isDue(c *certificate) bool {
	if c == nil || d.attempts.Load().Replaces == c.serial() {
		return true
	}

	renewAt := c.defaultRenewalTime()
	if s := d.suggestion.Load(); s.serial == c.serial() && !s.renewAt.IsZero() {
		renewAt = s.renewAt
	}
	return time.Now().After(renewAt)
}

// defaultRenewalTime returns when c is due if the CA does not say. It is what Let's Encrypt recommends: when a third of
// the lifetime is left, or half of a short one.
func (c *certificate) defaultRenewalTime() time.Time {
	const (
		shortLifetime = 10 * 24 * time.Hour
		maxLeft       = 30 * 24 * time.Hour
	)

	if c.lifetime() < shortLifetime {
		return c.expiry().Add(-c.lifetime() / 2)
	}
	return c.expiry().Add(-min(c.lifetime()/3, maxLeft))
}

// refreshSuggestion asks the CA when to renew the domain's certificate, unless its last answer is still fresh.
func (m *Manager) refreshSuggestion(ctx context.Context, d *domainState) {
	c := d.certificate.Load()
	if c == nil || time.Now().After(c.expiry()) { // RFC 9773 forbids asking about an expired certificate
		return
	}

	last := *d.suggestion.Load()
	if last.serial != c.serial() {
		last = suggestion{serial: c.serial()}
	}
	if time.Now().Before(last.askAt) {
		return
	}

	next := last // after an error, the last answer still holds
	info, err := m.authority.Load().renewalInfo(ctx, c)
	switch {
	case errors.Is(err, acme.ErrUnsupported):
		next.askAt = time.Now().Add(maxSuggestionAge)
	case err != nil:
		next.askAt = time.Now().Add(suggestionRetry)
	default:
		next.renewAt = pickRenewalTime(c, info)
		next.askAt = time.Now().Add(suggestionAge(info))
	}
	d.suggestion.Store(&next)

	if err != nil && !errors.Is(err, acme.ErrUnsupported) && ctx.Err() == nil {
		m.options.Log.Warn().Str("error", describe(err)).Str("domain", d.name).Msg("cannot get renewal information")
	}
	if !next.renewAt.Equal(last.renewAt) {
		m.options.Log.Info().Str("domain", d.name).Time("renews", next.renewAt).Msg("renewal time suggested")
	}
}

// pickRenewalTime returns a time in the CA's window. It depends only on the serial number, which is random, so all
// nodes pick the same time, and pick it again after a restart.
func pickRenewalTime(c *certificate, info acme.RenewalInfo) time.Time {
	window := info.SuggestedWindow
	fraction := float64(crc32.ChecksumIEEE([]byte(c.serial()))) / math.MaxUint32
	picked := window.Start.Add(time.Duration(fraction * float64(window.End.Sub(window.Start))))

	// A window that is too late must leave time for failures, and must come before the alert GatewayCertificateExpires.
	latest := c.expiry().Add(-min(c.lifetime()/5, 15*24*time.Hour))
	if picked.After(latest) {
		return latest
	}
	return picked
}

// suggestionAge returns for how long an answer of the CA is fresh.
func suggestionAge(info acme.RenewalInfo) time.Duration {
	if info.RetryAfter == nil {
		return defaultSuggestionAge
	}
	return min(max(time.Until(*info.RetryAfter), minSuggestionAge), maxSuggestionAge)
}
