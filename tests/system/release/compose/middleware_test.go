package compose

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The example's Dockerfile builds an image that refuses weak secrets. Here it gets an empty base image and our binary.
func TestDockerfileOfMiddlewareGuide(t *testing.T) {
	t.Parallel()
	requireDocker(t)
	if err := prepareBuild(); err != nil {
		t.Fatal(err)
	}

	dockerfile, err := os.ReadFile(harness.Path("cmd/custom-gateway/Dockerfile"))
	if err != nil {
		t.Fatal(err)
	}
	_, instructions, found := strings.Cut(string(dockerfile), "FROM gcr.io/distroless/static:nonroot\n")
	if !found {
		t.Fatal("the Dockerfile does not have the expected base image")
	}

	image := "middlewaretest" + strconv.Itoa(os.Getpid())
	const script = `cp "$0/out/gateway" my-gateway && cp "$0/config.yaml" . &&
		printf %s "$1" >Dockerfile && docker build -q -t "$2" .`
	build := exec.Command("sh", "-c", script, buildContext(), "FROM scratch\n"+instructions, image)
	build.Dir = t.TempDir()
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	t.Cleanup(func() { docker(t, "rmi", image) })

	out, err := exec.Command("docker", "run", "--rm", "--network", "none", image).CombinedOutput()

	if err == nil {
		t.Errorf("the image starts with the shipped secret:\n%s", out)
	}
	// The error shows that the image reads the file that was copied into it, and runs in production mode.
	for _, want := range []string{"/config.yaml", "jwt.secret: must be strong when GATEWAY_ENV=production"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("the container ends with %v and prints\n%s\nwant %q", err, out, want)
		}
	}
}
