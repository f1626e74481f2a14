package middleware

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gofiber/fiber/v3"
)

// Handlers are the middleware that users have compiled into their gateway, by the names that routes use. Each is a
// [fiber.Handler] or a [WithSettings].
type Handlers map[string]any

// WithSettings is a handler that gets the settings of the route.
type WithSettings[T any] func(fiber.Ctx, T) error

// configurable is a [WithSettings] of any type.
type configurable interface {
	newSettings() any
	bind(settings any) fiber.Handler
}

func (WithSettings[T]) newSettings() any { return new(T) }

func (handler WithSettings[T]) bind(settings any) fiber.Handler {
	return func(c fiber.Ctx) error { return handler(c, *settings.(*T)) }
}

// Names returns the names in alphabetical order. It skips nil handlers.
func (m Handlers) Names() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(name string) bool {
		handler, isPlain := m[name].(fiber.Handler)
		return m[name] == nil || isPlain && handler == nil
	})
}

// NewSettings returns a pointer to empty settings for a middleware, or nil if it takes none.
func (m Handlers) NewSettings(name string) (any, error) {
	switch handler := m[name].(type) {
	case fiber.Handler:
		return nil, nil
	case configurable:
		return handler.newSettings(), nil
	}
	return nil, fmt.Errorf("the program must register %s as a fiber.Handler or with gateway.WithSettings, got %T", name, m[name])
}

func (m Handlers) bind(name string, settings any) fiber.Handler {
	if handler, ok := m[name].(configurable); ok {
		return handler.bind(settings)
	}
	return m[name].(fiber.Handler)
}
