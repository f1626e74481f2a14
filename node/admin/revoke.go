package admin

import (
	"errors"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// changeRevocations returns a handler for POST and DELETE /auth/revocations. change revokes tokens, or
// deletes a revocation.
func (s *Server) changeRevocations(action string, change func(revocation.Revocation) (revocation.Revocation, []replicated.Change, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			TokenID string `json:"jti"`
			User    string `json:"user"`
			Expiry  int64  `json:"exp"` // as in the token; 0: unknown
		}
		if !readJSON(w, r, &request, `{"jti": "…", "exp": 1800000000} or {"user": "alice"}`) {
			return
		}
		entry := revocation.Revocation{TokenID: request.TokenID, User: request.User}
		if request.Expiry != 0 {
			entry.Until = time.Unix(request.Expiry, 0).UTC()
		}
		old := s.opts.Revoked.Describe(entry)
		entry, changed, err := change(entry)
		switch {
		case errors.Is(err, revocation.ErrTooMany):
			writeError(w, http.StatusConflict, err)
		case errors.Is(err, revocation.ErrNotRevoked):
			writeError(w, http.StatusNotFound, err)
		case err != nil:
			writeError(w, http.StatusBadRequest, err)
		default:
			event := audit.Event{Action: action, Subject: entry.Subject(), Old: old, New: s.opts.Revoked.Describe(entry)}
			s.writeReceipt(w, http.StatusOK, entry, s.record(r, event, changed...))
		}
	}
}
