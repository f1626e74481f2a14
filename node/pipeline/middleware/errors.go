package middleware

import (
	"errors"
	"fmt"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Error is an error that a middleware has returned. Clients see the message of a [*fiber.Error], but no
// other error text.
type Error struct {
	name string
	err  error
}

// Error implements error. It formats e.err with fmt instead of calling its Error method, which could panic if the
// middleware has returned a typed nil pointer.
func (e *Error) Error() string { return fmt.Sprintf("middleware %s: %v", e.name, e.err) }

// Problem returns the error as the client sees it. A [*fiber.Error] with a 4xx or 5xx status keeps its status and its
// message. Any other error becomes [problem.Internal].
func (e *Error) Problem() *problem.Problem {
	fiberErr, ok := errors.AsType[*fiber.Error](e.err)
	if !ok || fiberErr == nil {
		return problem.Internal
	}
	if fiberErr.Code < 400 || fiberErr.Code > 599 {
		return problem.Internal
	}
	return problem.New(fiberErr.Code, problem.CodeRejected, fiberErr.Message)
}

// gatewayError is what c.Next returns if the gateway fails or rejects the request. [errors.As] converts it to a
// [*fiber.Error], so that middleware can see the status.
type gatewayError struct {
	error
	problem *problem.Problem
}

// Unwrap returns the gateway's own error.
func (e *gatewayError) Unwrap() error { return e.error }

// As implements the interface of [errors.As].
func (e *gatewayError) As(target any) bool {
	if to, ok := target.(**fiber.Error); ok {
		*to = fiber.NewError(e.problem.Status, e.problem.Title)
		return true
	}
	return false
}
