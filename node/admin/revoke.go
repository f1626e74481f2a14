package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// revoke responds to POST /auth/revocations. Revocations add up, so it need not wait for [Server.refresh].
func (s *Server) revoke(w http.ResponseWriter, r *http.Request) {
	entry, ok := readRevocation(w, r)
	if !ok {
		return
	}

	err := errors.Join(s.checkNotCredential("jti", entry.TokenID), s.checkNotCredential("user", entry.User))
	if err != nil {
		rejectRevocation(w, err)
		return
	}

	issuers := s.opts.Running().JWT
	if lacksPrefix(entry.User, issuers) {
		rejectRevocation(w, check.Errorf("user",
			"must begin with one of %q, got %q; only JWTs and certificates can be revoked, not API keys",
			append(issuers.UserPrefixes(), revocation.CertificateUser), entry.User))
		return
	}

	event := audit.Event{Action: "revoke", Subject: entry.Subject(), Old: s.opts.Revoked.Describe(entry)}
	entry, changes, err := s.opts.Revoked.Revoke(entry)
	if err != nil {
		rejectRevocation(w, err)
		return
	}

	event.New = s.opts.Revoked.Describe(entry)
	receipt := s.record(r, event, changes...)

	// If this were an error, a customer could keep his JWTs from being revoked by naming a key after himself.
	if s.opts.Keys.Has(entry.User) {
		receipt.Warning = fmt.Sprintf("only JWTs are revoked; the API key %q still works until you delete it",
			entry.User)
	}

	s.writeReceipt(w, http.StatusOK, entry, receipt)
}

// checkNotCredential refuses a leaked credential that was pasted instead of its name. It would stay valid, and every
// viewer could read it in the list of revocations.
func (s *Server) checkNotCredential(field, value string) error {
	credential := strings.TrimPrefix(strings.TrimSpace(value), "Bearer ")

	switch {
	case auth.IsJWT(credential):
		return check.Errorf(field, "must be the value of a claim, got a whole JWT")
	case s.opts.IsAPIKey(credential):
		return check.Errorf(field, "must be the value of a claim, got an API key; delete the key by its name instead")
	}

	return nil
}

// lacksPrefix reports whether user is a name that no JWT, client certificate or API key can have.
func lacksPrefix(user string, issuers auth.Issuers) bool {
	prefixes := append(issuers.UserPrefixes(), revocation.CertificateUser, revocation.APIKeyUser)
	isPrefix := func(prefix string) bool { return strings.HasPrefix(user, prefix) }

	return user != "" && !slices.ContainsFunc(prefixes, isPrefix)
}

// deleteRevocation responds to DELETE /auth/revocations.
func (s *Server) deleteRevocation(w http.ResponseWriter, r *http.Request) {
	entry, ok := readRevocation(w, r)
	if !ok {
		return
	}

	stale := s.refresh(r)

	event := audit.Event{Action: "delete_revocation", Subject: entry.Subject(), Old: s.opts.Revoked.Describe(entry)}
	entry, changes, err := s.opts.Revoked.Delete(entry)
	if err != nil {
		rejectRevocation(w, doubtRefusal(err, stale))
		return
	}

	event.New = s.opts.Revoked.Describe(entry)
	receipt := s.record(r, event, changes...)
	s.writeReceipt(w, http.StatusOK, entry, doubtReceipt(receipt, stale))
}

// readRevocation decodes the body of a request. If it is invalid, readRevocation responds and returns false.
func readRevocation(w http.ResponseWriter, r *http.Request) (revocation.Revocation, bool) {
	var request struct {
		TokenID string `json:"jti"`
		User    string `json:"user"`
		Expiry  int64  `json:"exp"` // as in the token; 0: unknown
	}
	if !readJSON(w, r, &request, `{"jti": "…", "exp": 1800000000} or {"user": "alice"}`) {
		return revocation.Revocation{}, false
	}

	entry := revocation.Revocation{TokenID: request.TokenID, User: request.User}
	if request.Expiry != 0 {
		entry.Until = time.Unix(request.Expiry, 0).UTC()
	}

	return entry, true
}

func rejectRevocation(w http.ResponseWriter, err error) {
	switch {
	case errors.Is(err, revocation.ErrTooMany):
		writeError(w, http.StatusConflict, err)
	case errors.Is(err, revocation.ErrNotRevoked):
		writeError(w, http.StatusNotFound, err)
	case errors.Is(err, errNotCurrent):
		writeError(w, http.StatusServiceUnavailable, err)
	default:
		writeError(w, http.StatusBadRequest, err)
	}
}
