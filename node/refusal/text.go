package refusal

import (
	"regexp"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	maxCauseBytes = 400
	maxFieldBytes = 128
)

var (
	// fullSetting matches a key with its section, as [problem.Problem.Because] names it.
	fullSetting = regexp.MustCompile(
		`(?:^|[ (])(global_rate_limit[\w.]*|(?:routes|server|plans|jwt|redis|forward_auth)[.\[][\w.\[\]-]+)(?:[ ,;]|$)`)
	// routeSetting matches a key of package proxy, which does not know where its route is in the configuration.
	routeSetting = regexp.MustCompile(`\b((?:connections|retry)\.\w+|\w*timeout_ms) is `)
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

// findSetting returns the key of the configuration to look at, or "" if there is none, as for an expired token.
func findSetting(r *Refusal, routeKey string) string {
	if found := fullSetting.FindStringSubmatch(r.Cause); found != nil {
		return found[1]
	}
	if found := routeSetting.FindStringSubmatch(r.Cause); found != nil && routeKey != "" {
		return routeKey + "." + found[1]
	}
	switch r.Code {
	case problem.NoRoute.Code:
		return "routes"
	case problem.CircuitOpen.Code:
		return routeKey + ".breaker"
	case problem.UpstreamFailed.Code, problem.NoUpstream.Code:
		return routeKey + ".upstream"
	}
	return ""
}
