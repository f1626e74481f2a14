package admin

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// maxRefund is the largest number of tokens that can be refunded at once. It equals the largest quota.
const maxRefund = 100_000_000_000

// limit responds to GET /limits/NAME?key=KEY. POST refunds tokens first.
func (s *Server) limit(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Return int `json:"return"`
	}
	if r.Method == http.MethodPost {
		if !readJSON(w, r, &request, `{"return": 500}`) {
			return
		}
		if err := check.Between("return", request.Return, 1, maxRefund); err != nil {
			writeError(w, http.StatusBadRequest, err)
			return
		}
	}
	name, key := r.PathValue("name"), r.URL.Query().Get("key")
	found, err := s.opts.FindLimit(name, key)
	switch {
	case errors.Is(err, limits.ErrUnknownLimit):
		writeError(w, http.StatusNotFound, err)
		return
	case err != nil:
		writeError(w, http.StatusBadRequest, err)
		return
	case request.Return > 0 && found.Bucket.Limit.Kind == limiter.Concurrency:
		writeError(w, http.StatusBadRequest,
			fmt.Errorf("%q counts requests in progress, which cannot be refunded", name))
		return
	}

	state, err := s.opts.Refund(found.Bucket, 0)
	if err != nil {
		writeError(w, http.StatusServiceUnavailable, err)
		return
	}

	usage := map[string]any{"limit": name, "key": key}
	warning := s.explainUnused(found)
	if state.Used == 0 && warning != "" {
		usage["warning"] = warning
	}

	// Another capacity than the configured one shows that this node knows the caller's rate.
	mayBeScaled := found.HasOwnRates && state.Capacity == found.Bucket.Limit.Capacity
	if state.Used > 0 && mayBeScaled {
		usage["warning"] = fmt.Sprintf("the numbers are shares of the configured burst of %d; "+
			"if number_from gives this caller another one, each stands for more or fewer requests", state.Capacity)
	}

	if request.Return > 0 {
		tokens := min(request.Return, state.Used)
		event := audit.Event{
			Action:  "return_tokens",
			Subject: strings.TrimSpace(name + " " + key),
			Old:     fmt.Sprint(state.Used, " used"),
		}

		state, err = s.opts.Refund(found.Bucket, tokens)
		if errors.Is(err, limiter.ErrRefundUnconfirmed) {
			event.New = fmt.Sprintf("unknown, a refund of %d was not confirmed", tokens)
			s.record(r, event)
		}
		if err != nil {
			writeError(w, http.StatusServiceUnavailable, err)
			return
		}

		event.New = fmt.Sprintf("%d used, %d refunded", state.Used, tokens)
		if mayBeScaled {
			event.New += fmt.Sprintf(", as shares of %d", state.Capacity)
		}
		s.record(r, event)
	}

	usage["used"] = state.Used
	usage["reset_s"] = int(math.Ceil(state.ResetAfter.Seconds()))
	if !found.VariesByCaller { // only the caller's token has the plan and the claims
		usage["capacity"] = state.Capacity
		usage["remaining"] = state.Remaining
	}

	s.writeJSON(w, http.StatusOK, usage)
}

// explainUnused says why an unused bucket is probably not the one that was meant, or returns "". That is no error,
// because an issuer or an authorization service can give a user almost any name.
func (s *Server) explainUnused(found limits.Lookup) string {
	if found.AnonymousID != "" {
		return fmt.Sprintf("anonymous requests from an address are counted in the limit %q", found.AnonymousID)
	}

	issuers := s.opts.Running().JWT
	keyName, isKey := strings.CutPrefix(found.User, revocation.APIKeyUser)
	exists := s.opts.Keys.Has(keyName)

	switch {
	case isKey && !exists:
		return fmt.Sprintf("this node knows no API key %q", keyName)
	case !isKey && exists:
		return fmt.Sprintf("the API key %q is counted as the user %s", keyName, revocation.APIKeyUser+keyName)
	case issuers.VerifiesTokens() && lacksPrefix(found.User, issuers):
		return fmt.Sprintf("users with a JWT begin with one of %q", issuers.UserPrefixes())
	}

	return ""
}
