package testutil

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// inMountNamespace is the variable that tells a test binary that it has its own mounts.
const inMountNamespace = "TESTUTIL_IN_MOUNT_NAMESPACE"

// WithOwnMounts runs body in a new process, whose mounts the rest of the machine does not see. That needs no root, but
// user namespaces. It must be the only step of a top-level test. part is as for [NotRun].
func WithOwnMounts(t *testing.T, part string, body func(t *testing.T)) {
	t.Helper()
	RequireLinux(t, "mount namespaces")
	if os.Getenv(inMountNamespace) != "" {
		body(t)
		return
	}

	unshare := func(args ...string) *exec.Cmd {
		return exec.CommandContext(t.Context(), "unshare", append([]string{"--map-root-user", "--mount"}, args...)...)
	}
	err := unshare("mount", "--bind", os.TempDir(), os.TempDir()).Run()
	if err != nil {
		NotRun(t, part, "cannot mount with unshare: "+err.Error())
	}

	cmd := unshare(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), inMountNamespace+"=1")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("the test has not passed in its mount namespace: %v\n%s", err, out)
	}
}

// BindMount mounts a file or directory on target until the test ends. It is for use in [WithOwnMounts].
func BindMount(t *testing.T, source, target string) {
	t.Helper()
	if os.Getenv(inMountNamespace) == "" {
		t.Fatal("BindMount would change the mounts of the machine")
	}

	run := func(program string, args ...string) {
		out, err := exec.Command(program, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("cannot %s %s: %v\n%s", program, target, err, out)
		}
	}
	run("mount", "--bind", source, target)
	t.Cleanup(func() { run("umount", target) })
}
