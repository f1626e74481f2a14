package admin

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// exceptionResponse is the response of POST and DELETE, for both /blocks and /overrides.
type exceptionResponse struct {
	exceptions.Exception
	replicated.Receipt
}

// warn adds a warning, which can be empty, to the ones that the response has.
func (r *exceptionResponse) warn(warning string) {
	if r.Warning != "" && warning != "" {
		r.Warning += "; "
	}
	r.Warning += warning
}

func (r *exceptionResponse) send(c fiber.Ctx) error {
	return sendJSON(c, statusOf(r.Receipt), r)
}

// setException sets a block or an override in the name of the request's user, and commits it. It also returns the terms
// that it has replaced, or nil. event needs only its Action.
func (s *Server) setException(
	c fiber.Ctx, event audit.Event, e exceptions.Exception,
) (*exceptionResponse, *exceptions.Terms, error) {
	stale := s.refresh(c)

	e.By = userOf(c).Name
	event.Subject = e.Subject.String()
	event.New = e.Terms.String()
	event.IsLocal = isBulk(e.Subject)

	old := s.opts.Exceptions.Find(e.Subject)
	if old != nil {
		event.Old = old.String()
		if err := checkKeepsTopUp(*old, e.Terms); err != nil {
			return nil, nil, withStatus(fiber.StatusConflict, err)
		}
	}

	change, err := s.opts.Exceptions.Set(e)
	if err != nil {
		return nil, nil, withStatus(fiber.StatusConflict, err)
	}

	response := &exceptionResponse{Exception: e, Receipt: warnIfStale(s.record(c, event, change), stale)}
	if old != nil && old.EndsAfter(e.Terms) {
		response.warn(fmt.Sprintf("this replaces %q, which will not apply again", old))
	}
	return response, old, nil
}

// deleteException ends a block or an override, and commits that. event needs only its Action.
func (s *Server) deleteException(
	c fiber.Ctx, event audit.Event, subject exceptions.Subject,
) (*exceptionResponse, error) {
	stale := s.refresh(c)

	old, change, err := s.opts.Exceptions.Delete(subject)
	switch {
	case err != nil && stale != nil:
		return nil, withStatus(fiber.StatusServiceUnavailable, stale) // another node may have the exception
	case err != nil:
		return nil, withStatus(fiber.StatusNotFound, err)
	}

	event.Subject = subject.String()
	event.Old = old.Terms.String()
	event.IsLocal = isBulk(subject)

	receipt := warnIfStale(s.record(c, event, change), stale)
	return &exceptionResponse{Exception: old, Receipt: receipt}, nil
}

// isBulk reports whether scripts change such subjects by the thousand. These changes would evict all others from the
// shared list of the latest ones.
func isBulk(subject exceptions.Subject) bool { return subject.Network.IsValid() }

// expiryAfter returns the expiry for the field for_s, rounded up to a whole second.
func (s *Server) expiryAfter(seconds int) (time.Time, error) {
	if err := check.Between("for_s", seconds, 1, int(exceptions.MaxDuration.Seconds())); err != nil {
		return time.Time{}, err
	}

	until := s.opts.Now().Add(time.Duration(seconds) * time.Second)
	return until.Add(time.Second - 1).Truncate(time.Second).UTC(), nil
}

// checkCallerName returns an error if a field cannot be a user or a bucket key. The error does not quote the name,
// which may be a credential.
func (s *Server) checkCallerName(field, name string) error {
	return cmp.Or(
		check.If(s.isAPIKey(name), field, "must be a name such as key:shop, got an API key's secret"),
		s.checkNotCredential(field, name),
		check.If(len(name) > exceptions.MaxNameBytes, field,
			"must have at most %d bytes, got %d", exceptions.MaxNameBytes, len(name)),
	)
}
