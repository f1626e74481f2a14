//go:build containers

package harness

import (
	"net"
	"testing"
	"time"
)

// Machines without a connection to a registry skip the tests instead of failing or hanging.
func TestUnavailableImageIsReported(t *testing.T) {
	t.Parallel()
	RequireContainers(t)
	present := ComposeImage("redis")                // an available image, which must not be reported
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections and never responds
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	// One registry refuses connections. The other never responds, so the timeout of a second has to end the pull.
	for _, image := range []string{"127.0.0.1:1/a:1", silent.Addr().String() + "/a:1"} {
		if got := findUnavailable([]string{present, image}, time.Second); got != image {
			t.Errorf("got %q, want %q", got, image)
		}
	}

	// This is the reason that a skipped test gives.
	if got, want := MissingForContainers("127.0.0.1:1/a:1"), "image 127.0.0.1:1/a:1 cannot be pulled"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
