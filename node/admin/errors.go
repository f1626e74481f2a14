package admin

import (
	"encoding/json"
	"errors"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// statusError is an error with an HTTP status. Unlike a [fiber.Error], it keeps its cause as an error instead of a
// string, so that the response can list each invalid field separately.
type statusError struct {
	status int
	cause  error
}

// withStatus returns an error that is sent with the given HTTP status. Clients see the text of cause.
func withStatus(status int, cause error) error { return &statusError{status: status, cause: cause} }

// Error implements the error interface.
func (e *statusError) Error() string { return e.cause.Error() }

// Unwrap returns the cause.
func (e *statusError) Unwrap() error { return e.cause }

// errorResponse is the body of every error response on the admin port.
type errorResponse struct {
	Errors []*check.FieldError `json:"errors"`
	Status int                 `json:"status"`
}

// handleError is the error handler of the app. Clients see the text of a [statusError] or a [fiber.Error]. Any other
// error is only logged.
func (s *Server) handleError(c fiber.Ctx, err error) error {
	own, isOwn := errors.AsType[*statusError](err)
	fromFiber, isFromFiber := errors.AsType[*fiber.Error](err)

	var response errorResponse
	switch {
	case isOwn:
		response.Status = own.status
		response.Errors = check.Fields(own.cause)
	case errors.Is(err, fiber.ErrNotFound):
		response.Status = fiber.StatusNotFound
		response.Errors = check.Fields(errors.New("404 page not found"))
	case isFromFiber:
		response.Status = fromFiber.Code
		response.Errors = check.Fields(fromFiber)
	default:
		s.opts.Log.Error().Err(err).Str("endpoint", endpointOf(c)).Msg("admin request failed")
		response.Status = fiber.StatusInternalServerError
		response.Errors = check.Fields(errors.New("internal error"))
	}

	c.Status(response.Status)
	c.Set(fiber.HeaderContentType, "application/problem+json")
	c.Response().ResetBody()

	return json.NewEncoder(c).Encode(response)
}

// endpointOf returns the method and the pattern of the route, for the log.
func endpointOf(c fiber.Ctx) string { return c.Method() + " " + c.Route().Path }
