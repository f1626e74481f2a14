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

// The test plays systemd: it waits for READY=1, and runs the ExecReload of the unit.
func TestUnitReportsWhatTheNodeDid(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../../deploy/systemd/gateway.service")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"\nType=notify\n", "\nEnvironment=RELOAD_SOCKET=", "\nExecReload=/usr/local/bin/gateway reload\n"} {
		if !strings.Contains(string(unit), want) {
			t.Errorf("the unit lacks %q", want)
		}
	}
	dir := t.TempDir()
	systemd, err := net.ListenPacket("unixgram", filepath.Join(dir, "n"))
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "n"), "RELOAD_SOCKET=" + filepath.Join(dir, "r")}
	file := func(port, body string) string {
		return "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: " + port + "}\n" +
			"routes: [{path: /x, respond: {status: 200, body: " + body + "}}]\n"
	}
	reload := func(wantCode int, wantError string) {
		t.Helper()
		if out := harness.Run(t, env, "reload"); out.Code != wantCode || !strings.Contains(out.Stderr, wantError) {
			t.Errorf("got %+v, want exit code %d and %q", out, wantCode, wantError)
		}
	}
	harness.StartProcess(t, file("0", "first"), env...).Kill() // it leaves its socket behind
	reload(1, "cannot reach the node")
	message := make([]byte, 64)
	_ = systemd.SetReadDeadline(time.Now().Add(testutil.Timeout))
	if size, _, err := systemd.ReadFrom(message); err != nil || string(message[:size]) != "READY=1" {
		t.Errorf("got %q, %v, want READY=1", message, err)
	}

	n := harness.StartProcess(t, file("0", "first"), env...)
	n.Replace(file("9901", "second")) // valid, but only for a restart
	reload(1, "admin.port: cannot change")
	reload(1, "admin.port: cannot change")
	n.Replace(file("0", "third"))
	reload(0, "")
	if got := n.Get("/x").Body; got != "third" {
		t.Errorf("got %q after the reload, want third", got)
	}
}
