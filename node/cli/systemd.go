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

	"github.com/go-api-gateway-pro/gateway/internal/envvar"
	"github.com/go-api-gateway-pro/gateway/internal/term"
)

// reloadSocket is the environment variable that holds the path of a Unix socket. For each connection to that socket,
// the node reloads its file, and answers with the constant [reloaded] or with the errors.
//
// SIGHUP also reloads the file, but its sender cannot learn the result. Nor does systemd's Type=notify-reload help: it
// waits for a reload to finish, but cannot be told that the reload has failed.
const reloadSocket = envvar.ReloadSocket

// reloaded is the node's answer after a successful reload.
const reloaded = "the node runs the configuration of its file\n"

func (a *app) reloadCommand() *cobra.Command {
	short := "Make the node on $" + reloadSocket + " reload its file"
	return a.command("reload", short, noSharedFlags, func([]string) error { return requestReload(a.stdout) })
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

// requestReload asks the node to reload its file. It returns an error if the node did not load the configuration.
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

// listenForReloads opens the reload socket. It replaces a socket that a killed node has left behind.
func listenForReloads(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == os.ModeSocket {
		_ = os.Remove(path) // if this fails, Listen reports that the address is in use
	}

	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", reloadSocket, err)
	}
	return listener, nil
}

// notifyReady tells systemd that the node has started; see sd_notify(3). Without systemd, it does nothing.
func notifyReady() {
	path := os.Getenv(envvar.NotifySocket)
	if path == "" {
		return
	}

	conn, err := net.Dial("unixgram", path)
	if err != nil {
		return // systemd reports a startup timeout if it gets no message
	}
	fmt.Fprint(conn, "READY=1")
	_ = conn.Close()
}
