package admin

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// maxBodyBytes bounds the body of a request.
const maxBodyBytes = 4 << 10

var errBodyTooLarge = fiber.NewError(fiber.StatusBadRequest, fmt.Sprintf("body must be at most %d bytes", maxBodyBytes))

// readJSON decodes the body of a request, whatever its Content-Type is. For a malformed body, it returns a 400 error
// that shows the example. Unlike Fiber's Bind, it rejects unknown fields, and never decompresses.
func readJSON(c fiber.Ctx, into any, example string) error {
	body := c.BodyRaw()
	if len(body) > maxBodyBytes {
		return errBodyTooLarge
	}

	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(into)
	isOneValue := err == nil && decoder.Decode(&struct{}{}) == io.EOF
	if isOneValue {
		return nil
	}

	problem := &check.FieldError{Text: "body must be one JSON object such as " + example}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		problem.Path = wrong.Field
	} else if err != nil && err != io.EOF {
		problem.Text += ": " + strings.TrimPrefix(err.Error(), "json: ")
	}

	return withStatus(fiber.StatusBadRequest, problem)
}

// serveJSON returns a handler that calls current and responds with its result.
func serveJSON[T any](current func() T) fiber.Handler {
	return func(c fiber.Ctx) error { return sendJSON(c, fiber.StatusOK, current()) }
}

// sendJSON responds with indented JSON, because people read it in a terminal.
func sendJSON(c fiber.Ctx, status int, value any) error {
	body, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot encode the response: %w", err)
	}

	c.Set(fiber.HeaderContentType, fiber.MIMEApplicationJSON)

	return c.Status(status).Send(append(body, '\n'))
}
