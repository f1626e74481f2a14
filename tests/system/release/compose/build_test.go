package compose

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// testLabel marks the images that tests build.
const testLabel = "gatewaytest"

// buildContext is the directory from which Docker Compose builds the images.
func buildContext() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("gatewaytest%d", os.Getpid()))
}

// prepareBuild fills [buildContext].
var prepareBuild = sync.OnceValue(func() error { return fillContext(buildContext(), harness.Path(".")) })

// fillContext makes dir a build context for the code in source. The programs are compiled here instead of in the first
// stage of the Dockerfile, to reuse Go's build cache.
func fillContext(dir, source string) error {
	dockerfile, err := os.ReadFile(filepath.Join(source, "deploy/Dockerfile"))
	if err != nil {
		return err
	}
	_, stages, found := strings.Cut(string(dockerfile), "FROM scratch AS echo")
	if !found {
		return fmt.Errorf("deploy/Dockerfile has no stage echo after the one that compiles")
	}

	// A busy machine needs longer than the shipped health checks allow. Each check costs a lot of CPU time, so there
	// are none where no test waits for them.
	stages = strings.NewReplacer(
		"--from=build /", "",
		"FROM scratch AS without-config\n", "FROM scratch AS without-config\nLABEL "+testLabel+"=\n",
		"--interval=5s --timeout=10s --start-period=10s", "--interval=2s --timeout=60s --start-period=10m",
		"--interval=5s --timeout=3s --start-period=5s", "--interval=1h",
	).Replace(stages)

	// The Dockerfiles of earlier releases copy out/storage instead of out/lib.
	const script = `mkdir -p "$0/etc/ssl/certs" "$0/deploy" "$0/out/storage" "$0/out/lib/gateway" &&
		chmod 1777 "$0/out/lib/gateway" &&
		touch "$0/etc/ssl/certs/ca-certificates.crt" &&
		cp config.yaml "$0" && printf %s "$1" >"$0/deploy/Dockerfile" &&
		export CGO_ENABLED=0 GOOS=linux &&
		go build -tags nethttpomithttp2,grpcnotrace -ldflags '-s -w' -o bin/tests/out/ ./cmd/gateway &&
		go build -tags grpcnotrace -ldflags '-s -w' -o bin/tests/out/ ./cmd/echo &&
		cp -R bin/tests/out "$0" && chmod -R a+rX "$0"`
	cmd := exec.Command("sh", "-c", script, dir, "FROM scratch AS echo\nLABEL "+testLabel+"="+stages)
	cmd.Dir = source
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot prepare the images: %w\n%s", err, out)
	}
	return nil
}
