package containers

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// The Dockerfile in docs/middleware.md makes an image of somebody's own gateway. Here it has an empty base image, and the gateway of this
// repository.
func TestDockerfileOfMiddlewareGuide(t *testing.T) {
	t.Parallel()
	requireDocker(t)
	if err := prepareBuild(); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../docs/middleware.md")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile("(?s)```dockerfile\nFROM gcr.io/distroless/static:nonroot\n(.*?)```").FindSubmatch(page)
	if match == nil {
		t.Fatal("the guide has no Dockerfile with the expected base image")
	}
	image := "functionstest" + strconv.Itoa(os.Getpid())
	const script = `cp "$0/out/gateway" my-gateway && cp "$0/config.yaml" . && printf %s "$1" >Dockerfile && docker build -q -t "$2" .`
	build := exec.Command("sh", "-c", script, buildContext(), "FROM scratch\n"+string(match[1]), image)
	build.Dir = t.TempDir()
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	t.Cleanup(func() { docker(t, "rmi", image) })
	out, err := exec.Command("docker", "run", "--rm", "--network", "none", image).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "/config.yaml") || !strings.Contains(string(out), "jwt.secret: must be strong when GATEWAY_ENV=production") {
		t.Errorf("the image starts with the shipped secret: %v and\n%s", err, out)
	}
}
