// Package gateway is the gateway as a library, for people who add their own middleware. See docs/middleware.md.
package gateway

import (
	"cmp"
	"os"
	"runtime/debug"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/cli"
	"github.com/go-api-gateway-pro/gateway/node/middleware"
)

const module = "github.com/go-api-gateway-pro/gateway"

//nolint:gochecknoglobals // set by the linker for releases
var version, commit string

// Middleware has handlers by their names. A route names those that it needs, in the order in which they run:
//
//	middleware: [tenant]
type Middleware = middleware.Handlers

// Main is the whole program: it has all flags and commands of the gateway, and does not return.
func Main(m Middleware) {
	program := cli.Program{Version: cmp.Or(version, versionOf(debug.ReadBuildInfo())), Commit: commit, Middleware: m}
	os.Exit(cli.Run(os.Args[1:], os.Stdout, os.Stderr, program))
}

// versionOf returns the version of this module, as `go install` has built it or as a library in somebody's program. A copy on their
// machine has none: only a module that Go has downloaded has a checksum.
func versionOf(program *debug.BuildInfo, ok bool) string {
	if ok {
		if program.Main.Path == module && program.Main.Sum != "" {
			return strings.TrimPrefix(program.Main.Version, "v")
		}
		for _, library := range program.Deps {
			if library.Path == module && library.Replace == nil {
				return strings.TrimPrefix(library.Version, "v")
			}
		}
	}
	return "dev"
}

// User returns the name of the verified user who sends the request, or "".
func User(c fiber.Ctx) string { return middleware.User(c) }

// SetUser names the user who sends the request, for example after a check of a signature. Rate limits, plans and the headers for the
// upstream use the name and the claims like those of a token. claims can be nil.
func SetUser(c fiber.Ctx, name string, claims map[string]string) { middleware.SetUser(c, name, claims) }
