package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The image is built without the Git repository, so only the linker knows the commit.
func TestBuildInfoHasTheCommitOfTheLinker(t *testing.T) {
	t.Parallel()
	const commit = "0123456789ab" // see harness.Main
	if got := harness.Run(t, nil, "version").Stdout; !strings.Contains(got, commit) {
		t.Fatalf("gateway version prints %q, want the commit %s", got, commit)
	}

	node := harness.StartProcess(t, harness.Config{}.YAML())
	if got := node.Metrics().Sum("gateway_build_info", `commit="`+commit+`"`); got != 1 {
		t.Errorf("gateway_build_info does not have the commit %s", commit)
	}
}
