package gateway

import (
	"runtime/debug"
	"testing"
)

// A user's own program has the gateway as a dependency.
func TestVersionOfTheLibrary(t *testing.T) {
	t.Parallel()
	library := debug.Module{Path: "github.com/go-api-gateway-pro/gateway", Version: "v1.2.3"}
	other := debug.Module{Path: "github.com/gofiber/fiber/v3", Version: "v3.5.0"}
	replaced := library
	replaced.Replace = &debug.Module{Path: "../gateway"}

	for _, test := range []struct {
		name      string
		libraries []*debug.Module
		want      string
	}{
		{"library", []*debug.Module{&other, &library}, "1.2.3"},
		{"replaced library", []*debug.Module{&other, &replaced}, "dev"},
		{"main module", nil, "dev"}, // the program of this repository
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := versionOf(&debug.BuildInfo{Deps: test.libraries}, true); got != test.want { // true: info found
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// Only a module that Go has downloaded has a checksum (Sum), and only its version counts.
func TestVersionOfInstalledProgram(t *testing.T) {
	t.Parallel()
	for want, main := range map[string]debug.Module{
		"1.2.3": {Path: module, Version: "v1.2.3", Sum: "h1:a"}, // go install
		"dev":   {Path: module, Version: "v1.2.3+dirty"},        // go build in a clone
	} {
		t.Run(want, func(t *testing.T) {
			if got := versionOf(&debug.BuildInfo{Main: main}, true); got != want { // true: info found
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}
