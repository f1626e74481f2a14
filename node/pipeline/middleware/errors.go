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

// Error uses package fmt, which does not panic if the middleware has returned a nil pointer as its error.
func (e *Error) Error() string { return fmt.Sprintf("middleware %s: %v", e.name, e.err) }

// Problem returns what the client learns.
func (e *Error) Problem() *problem.Problem {
	if own, ok := errors.AsType[*fiber.Error](e.err); ok && own != nil && own.Code >= 400 && own.Code <= 599 {
		return &problem.Problem{Status: own.Code, Code: "rejected", Title: own.Message}
	}
	return problem.Internal
}

// gatewayError lets middleware see the status of an error of the gateway: it is also a [*fiber.Error].
type gatewayError struct {
	error
	problem *problem.Problem
}

// Unwrap returns the error of the gateway.
func (e *gatewayError) Unwrap() error { return e.error }

// As implements the interface of [errors.As].
func (e *gatewayError) As(target any) bool {
	if to, ok := target.(**fiber.Error); ok {
		*to = fiber.NewError(e.problem.Status, e.problem.Title)
		return true
	}
	return false
}
