package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/server/probe"
)

// healthTimeout is how long a health check waits for each port. HEALTHCHECK in deploy/Dockerfile allows for both.
const healthTimeout = 3 * time.Second

func (a *app) healthcheckCommand() *cobra.Command {
	const short = "Check that the node on this machine responds"
	return a.command("healthcheck [FILE]", short, configFlag, func([]string) error {
		return checkHealth(a.config)
	})
}

// checkHealth requests /health from the node on this machine, at the addresses in the given configuration file.
//
// An overloaded node leaves new connections to its data port waiting, or closes them. A restart would only make that
// worse, so the node is also healthy if the data port listens and the admin port responds.
func checkHealth(path string) error {
	ports, err := config.LoadPorts(path)
	if err != nil {
		return err
	}

	err = requestHealth(ports.Server.Host, ports.Server.Port, ports.Server.TLS.IsEnabled())
	if err == nil {
		return nil
	}

	mayBeOverloaded := !errors.Is(err, syscall.ECONNREFUSED)
	if mayBeOverloaded && ports.Admin != nil {
		const hasTLS = false
		if requestHealth(ports.Admin.Host, ports.Admin.Port, hasTLS) == nil {
			return nil
		}
	}
	return fmt.Errorf("cannot reach the node: %w", err)
}

// requestHealth returns nil if a port responds to /health. Any status counts, because /health may be off, or be routed
// to an upstream, whose errors say nothing about the node.
func requestHealth(host string, port int, hasTLS bool) error {
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}

	ctx, cancel := context.WithTimeout(context.Background(), healthTimeout)
	defer cancel()

	target := probe.Target{
		Addr:   net.JoinHostPort(host, strconv.Itoa(port)),
		HasTLS: hasTLS,
		Dial:   new(net.Dialer).DialContext,
	}
	_, _, err := target.Send(ctx, http.MethodGet, "/health", nil)
	return err
}
