package middleware

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gofiber/fiber/v3"
)

// Handlers are middleware without settings, by the names that routes use.
type Handlers = map[string]fiber.Handler

// Definition is a named middleware, from which each route gets its handler.
type Definition struct {
	name string
	// newSettings returns a pointer to empty settings, or nil if the middleware takes none.
	newSettings func() any
	// bind returns the handler for a route with these settings. It is nil if the middleware was defined with a nil
	// handler.
	bind func(settings any) fiber.Handler
}

// WithSettings defines a middleware that gets the settings of the route.
func WithSettings[T any](name string, handler func(fiber.Ctx, T) error) Definition {
	if handler == nil {
		return Definition{name: name}
	}

	return Definition{
		name:        name,
		newSettings: func() any { return new(T) },
		bind: func(settings any) fiber.Handler {
			own := settings.(*T)
			return func(c fiber.Ctx) error { return handler(c, *own) }
		},
	}
}

func withoutSettings(name string, handler fiber.Handler) Definition {
	return Definition{
		name:        name,
		newSettings: func() any { return nil },
		bind:        func(any) fiber.Handler { return handler },
	}
}

// Set is all middleware that users have compiled into their gateway. The zero value is empty.
type Set struct {
	byName map[string]Definition
}

// NewSet returns the set of the given middleware. It skips nil handlers, so that checking a configuration reports them
// as missing. It panics if a name is used twice, because a route could not say which middleware guards it.
func NewSet(handlers Handlers, withSettings ...Definition) Set {
	byName := map[string]Definition{}
	for name, handler := range handlers {
		if handler != nil {
			byName[name] = withoutSettings(name, handler)
		}
	}

	for _, definition := range withSettings {
		if definition.bind == nil {
			continue
		}
		if _, exists := byName[definition.name]; exists {
			panic(fmt.Sprintf("the middleware %q is registered twice", definition.name))
		}
		byName[definition.name] = definition
	}

	return Set{byName}
}

// Names returns the names in alphabetical order.
func (s Set) Names() []string { return slices.Sorted(maps.Keys(s.byName)) }

// NewSettings returns a pointer to empty settings for a middleware, or nil if it takes none or does not exist.
func (s Set) NewSettings(name string) any {
	definition, exists := s.byName[name]
	if !exists {
		return nil
	}

	return definition.newSettings()
}

func (s Set) bind(name string, settings any) fiber.Handler { return s.byName[name].bind(settings) }
