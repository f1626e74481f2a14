package cli

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/term"
)

// reloadSocket is the variable with the path of a Unix socket. The node reloads its file for each connection, and
// answers with reloaded or with the errors. A signal has no answer, and with Type=notify-reload, systemd waits for the
// end of a reload but cannot be told that it has failed.
const reloadSocket = "RELOAD_SOCKET"

const reloaded = "the node runs the configuration of its file\n"

func (a *app) reloadCommand() *cobra.Command {
	short := "Make the node on $" + reloadSocket + " reload its file"
	return a.command("reload", short, 0, func([]string) error { return requestReload(a.stdout) })
}

// serveReloads answers `gateway reload` until the listener is closed.
func serveReloads(listener net.Listener, file string, reload func() error) {
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // transient, such as running out of file descriptors
			time.Sleep(time.Second)
			continue
		}
		if err := reload(); err != nil {
			printErrors(conn, file, err, term.Style{})
		} else {
			fmt.Fprint(conn, reloaded)
		}
		_ = conn.Close()
	}
}

// requestReload returns an error unless the node runs its file afterwards.
func requestReload(stdout io.Writer) error {
	path := os.Getenv(reloadSocket)
	if path == "" {
		return errors.New("gateway reload needs " + reloadSocket + ", with the same path as the node")
	}
	conn, err := net.Dial("unix", path)
	if err != nil {
		return fmt.Errorf("cannot reach the node: %w", err)
	}
	defer conn.Close()
	answer, _ := io.ReadAll(conn) // an incomplete answer is a failure too
	if string(answer) != reloaded {
		return errors.New(strings.TrimSpace("the node has not loaded its file\n" + string(answer)))
	}
	fmt.Fprint(stdout, reloaded)
	return nil
}

// listenForReloads opens the socket. It replaces the one that a killed node has left behind.
func listenForReloads(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == os.ModeSocket {
		_ = os.Remove(path) // otherwise Listen fails
	}
	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", reloadSocket, err)
	}
	return listener, nil
}

// notifyReady tells systemd that the node has started; see sd_notify(3). Without systemd, it does nothing.
func notifyReady() {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return
	}
	if conn, err := net.Dial("unixgram", path); err == nil { // systemd reports a message that does not arrive
		fmt.Fprint(conn, "READY=1")
		_ = conn.Close()
	}
}
