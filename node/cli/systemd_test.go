package cli_test

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// TestSystemdLearnsWhatTheNodeDid relies on these lines.
func TestUnitWaitsForReadinessAndReloadsThroughTheSocket(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../../deploy/systemd/gateway.service")
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{
		"\nType=notify\n", "\nEnvironment=RELOAD_SOCKET=", "\nExecReload=/usr/local/bin/gateway reload\n",
	} {
		if !strings.Contains(string(unit), want) {
			t.Errorf("the unit lacks %q", want)
		}
	}
}

// The test plays systemd: it waits for READY=1, and runs the ExecReload of the unit.
func TestSystemdLearnsWhatTheNodeDid(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	systemd, err := net.ListenPacket("unixgram", filepath.Join(dir, "n"))
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "n"), "RELOAD_SOCKET=" + filepath.Join(dir, "r")}

	file := func(adminPort, body string) string {
		return `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: ` + adminPort + `}
routes: [{path: /x, respond: {status: 200, body: ` + body + `}}]
`
	}
	reload := func(wantCode int, wantError string) {
		t.Helper()
		if out := harness.Run(t, env, "reload"); out.Code != wantCode || !strings.Contains(out.Stderr, wantError) {
			t.Errorf("got %+v, want exit code %d and %q", out, wantCode, wantError)
		}
	}

	// A node reports that it is ready, and is killed. It leaves its socket behind.
	harness.StartProcess(t, file("0", "first"), env...).Kill()
	reload(exitFailure, "cannot reach the node")
	// The READY=1 of the killed node still waits in the socket of systemd.
	message := make([]byte, 64)
	_ = systemd.SetReadDeadline(time.Now().Add(testutil.Timeout))
	if size, _, err := systemd.ReadFrom(message); err != nil || string(message[:size]) != "READY=1" {
		t.Errorf("got %q, %v, want READY=1", message, err)
	}

	// The next node takes over the socket. Another admin port needs a restart, so the reload fails. So does a second
	// one, although the file has not changed since.
	node := harness.StartProcess(t, file("0", "first"), env...)
	node.Replace(file("9901", "second"))
	reload(exitFailure, "admin.port: cannot change")
	reload(exitFailure, "admin.port: cannot change")

	// With the old admin port, the reload succeeds, and is in effect as soon as the command returns.
	node.Replace(file("0", "third"))
	reload(exitOK, "")
	if got := node.Get("/x").Body; got != "third" {
		t.Errorf("got %q after the reload, want third", got)
	}
}
