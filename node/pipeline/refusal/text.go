package refusal

import (
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	maxCauseBytes = 400
	maxFieldBytes = 128
)

// mask hides what may be a credential, and replaces each text with a short, printable copy.
func (r *Refusal) mask() {
	// The margin allows recognizing a token that begins just before the cutoff.
	r.Path = secret.InPath(shorten(r.Path, 2*maxFieldBytes))
	r.Cause = secret.InError(shorten(r.Cause, maxCauseBytes))
	for _, text := range []*string{&r.ID, &r.Method, &r.Host, &r.Path, &r.User, &r.LimitKey} {
		*text = shorten(*text, maxFieldBytes)
	}
}

// shorten always copies, because the text can point into the buffer of a connection.
func shorten(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = text[:maxBytes] + "…"
	}
	return strings.Clone(telemetry.Sanitize(text))
}
