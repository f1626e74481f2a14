package admin

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// maxBodyBytes bounds the body of a request.
const maxBodyBytes = 4 << 10

var errBodyTooLarge = fiber.NewError(fiber.StatusBadRequest,
	fmt.Sprintf("body must be at most %d bytes, or %d for POST /route", maxBodyBytes, MaxRouteRequestBytes))

// readJSON decodes the body of a request, whatever its Content-Type is. For a malformed body, it returns a 400 error
// that shows the example. Unlike Fiber's Bind, it never decompresses, and it rejects unknown, duplicate and miscased
// names, so a proxy or a person who checks a request cannot read it differently than the node does.
func readJSON(c fiber.Ctx, into any, example string) error {
	return readJSONUpTo(c, maxBodyBytes, into, example)
}

// readJSONUpTo is like [readJSON] with another bound than maxBodyBytes.
func readJSONUpTo(c fiber.Ctx, maxBytes int, into any, example string) error {
	body := c.BodyRaw()
	if len(body) > maxBytes {
		return errBodyTooLarge
	}

	err := json.Unmarshal(body, into, json.RejectUnknownMembers(true))
	if err == nil {
		return nil
	}

	field, reason := explainJSONError(err)
	problem := &check.FieldError{
		Path: strings.Join(slices.Collect(field.Tokens()), "."),
		Text: "body must be one JSON object such as " + example,
	}
	if reason != "" && len(body) > 0 {
		problem.Text += ": " + reason
	}

	return withStatus(fiber.StatusBadRequest, problem)
}

// explainJSONError returns the field that a decoding error is about, and what is wrong. The reason is empty for a value
// of the wrong type. It does not use the error's own text, which names Go types and quotes values that may be secret.
func explainJSONError(err error) (field jsontext.Pointer, reason string) {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return syntax.JSONPointer, fmt.Sprintf("duplicate field %q", syntax.JSONPointer.LastToken())
		}
		return "", fmt.Sprintf("%v, at byte offset %d", syntax.Err, syntax.ByteOffset)
	}

	semantic, ok := errors.AsType[*json.SemanticError](err)
	if !ok {
		return "", ""
	}

	field = semantic.JSONPointer
	name := field.LastToken()
	isUnknown := errors.Is(err, json.ErrUnknownName)
	switch {
	case isUnknown && name != strings.ToLower(name):
		return field, fmt.Sprintf("unknown field %q; field names are lowercase", name)
	case isUnknown:
		return field, fmt.Sprintf("unknown field %q", name)
	case semantic.GoType == reflect.TypeFor[time.Time]():
		return field, "not a valid time in RFC 3339 format"
	default:
		return field, ""
	}
}

// serveJSON returns a handler that calls current and responds with its result.
func serveJSON[T any](current func() T) fiber.Handler {
	return func(c fiber.Ctx) error { return sendJSON(c, fiber.StatusOK, current()) }
}

// sendJSON responds with indented JSON, because people read it in a terminal.
func sendJSON(c fiber.Ctx, status int, value any) error {
	body, err := jsonv1.MarshalIndent(value, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot encode the response: %w", err)
	}

	c.Set(fiber.HeaderContentType, fiber.MIMEApplicationJSON)

	return c.Status(status).Send(append(body, '\n'))
}
