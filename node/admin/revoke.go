package admin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// revocationResponse is the response of POST and DELETE /auth/revocations.
type revocationResponse struct {
	revocation.Revocation
	replicated.Receipt
}

// revoke responds to POST /auth/revocations. It need not call [Server.refresh] first: revocations are cumulative, so a
// new one cannot undo one that this node has missed.
func (s *Server) revoke(c fiber.Ctx) error {
	entry, err := readRevocation(c)
	if err != nil {
		return err
	}

	err = errors.Join(s.checkNotCredential("jti", entry.TokenID), s.checkNotCredential("user", entry.User))
	if err != nil {
		return rejectRevocation(err)
	}

	issuers := s.opts.Snapshot().Config.JWT
	if lacksPrefix(entry.User, issuers) {
		return rejectRevocation(check.Errorf("user",
			"must begin with one of %q, got %q; only JWTs and certificates can be revoked, not API keys",
			append(issuers.UserPrefixes(), revocation.CertificateUser), entry.User))
	}

	event := audit.Event{Action: audit.Revoke, Subject: entry.Subject(), Old: s.opts.Revoked.Describe(entry)}
	entry, changes, err := s.opts.Revoked.Revoke(entry)
	if err != nil {
		return rejectRevocation(err)
	}

	event.New = s.opts.Revoked.Describe(entry)
	receipt := s.record(c, event, changes...)

	// If an API key has this name, the administrator may have meant the key, so warn that it still works. This must not
	// be an error, or customers could keep their JWTs from being revoked by creating an API key with their user name.
	if receipt.Warning == "" && s.opts.Keys.Has(entry.User) {
		receipt.Warning = fmt.Sprintf("only JWTs are revoked; the API key %q still works until you delete it",
			entry.User)
	}
	receipt.Warning = cmp.Or(receipt.Warning, notANameHint(entry.User))

	return sendJSON(c, statusOf(receipt), revocationResponse{Revocation: entry, Receipt: receipt})
}

// checkNotCredential returns an error if value is a whole JWT or API key, pasted where a user name or token ID belongs.
// Such a revocation would match nothing, so the leaked credential would stay valid, and every viewer could read it in
// the list of revocations.
func (s *Server) checkNotCredential(field, value string) error {
	credential := strings.TrimPrefix(strings.TrimSpace(value), "Bearer ")

	switch {
	case auth.IsJWT(value):
		return check.Errorf(field, "must be the value of a claim, got a whole JWT")
	case s.isAPIKey(credential):
		return check.Errorf(field, "must be the value of a claim, got an API key; delete the key by its name instead")
	}

	return nil
}

// lacksPrefix reports whether a user name begins with none of the prefixes that the gateway gives to the users of JWTs,
// client certificates and API keys. No such credential can have that user. It returns false for an empty name.
func lacksPrefix(user string, issuers auth.Issuers) bool {
	prefixes := append(issuers.UserPrefixes(), revocation.CertificateUser, revocation.APIKeyUser)
	isPrefix := func(prefix string) bool { return strings.HasPrefix(user, prefix) }

	return user != "" && !slices.ContainsFunc(prefixes, isPrefix)
}

// deleteRevocation responds to DELETE /auth/revocations.
func (s *Server) deleteRevocation(c fiber.Ctx) error {
	entry, err := readRevocation(c)
	if err != nil {
		return err
	}

	stale := s.refresh(c)

	event := audit.Event{Action: audit.DeleteRevocation, Subject: entry.Subject(), Old: s.opts.Revoked.Describe(entry)}
	entry, changes, err := s.opts.Revoked.Delete(entry)
	if err != nil {
		return rejectRevocation(preferStaleError(err, stale))
	}

	event.New = s.opts.Revoked.Describe(entry)
	receipt := warnIfStale(s.record(c, event, changes...), stale)

	return sendJSON(c, statusOf(receipt), revocationResponse{Revocation: entry, Receipt: receipt})
}

// readRevocation decodes the revocation in the body of a request.
func readRevocation(c fiber.Ctx) (revocation.Revocation, error) {
	var request struct {
		TokenID string  `json:"jti"`
		User    string  `json:"user"`
		Expiry  float64 `json:"exp"` // Unix time, as in the token, or 0 if it is unknown
	}
	if err := readJSON(c, &request, `{"jti": "…", "exp": 1800000000} or {"user": "alice"}`); err != nil {
		return revocation.Revocation{}, err
	}

	entry := revocation.Revocation{TokenID: request.TokenID, User: request.User}
	if request.Expiry != 0 {
		expiry, ok := auth.NumericDate(request.Expiry)
		if !ok {
			err := check.Errorf("exp", "must be a Unix time, as in the token, got %g", request.Expiry)
			return revocation.Revocation{}, rejectRevocation(err)
		}
		entry.Until = expiry
	}

	return entry, nil
}

// rejectRevocation maps an error about a revocation to an error with the right HTTP status.
func rejectRevocation(err error) error {
	switch {
	case errors.Is(err, revocation.ErrTooMany):
		return withStatus(fiber.StatusConflict, err)
	case errors.Is(err, revocation.ErrNotRevoked):
		return withStatus(fiber.StatusNotFound, err)
	case errors.Is(err, errNotCurrent):
		return withStatus(fiber.StatusServiceUnavailable, err)
	default:
		return withStatus(fiber.StatusBadRequest, err)
	}
}
