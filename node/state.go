package node

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/envvar"
	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// closeStateTimeout is how long a stopping node waits for a disk that does not respond.
const closeStateTimeout = 5 * time.Second

// openState opens the node's state file. variables are those that its configuration has read.
func (n *Node) openState(cfg *config.Config, variables map[string]string) (err error) {
	joinsOthers := slices.ContainsFunc(cfg.Cluster.Join, func(addr string) bool { return addr != "" })
	options := state.Options{
		Keys: cfg.Cluster.SecretKey,
		Now:  n.options.Now,
		Log:  n.log,
		// Redis knows which key is right, and the maps are not loaded before it has said so.
		CanStartAfresh: cfg.Redis.Enabled() && len(cfg.Cluster.SecretKey) > 0,
		// With the port 0, the same file starts any number of nodes side by side.
		IsOnlyNode: !cfg.Redis.Enabled() && !joinsOthers && cfg.Server.Port != 0,
	}

	// A configuration without a file has nothing by which the next start could be recognized.
	if n.options.Text == nil {
		options.Dir, options.Adopts = stateDirectory(cfg, n.options.Lookup)
		options.Gateway, err = describeGateway(n.options.Path, cfg, variables)
		if err != nil {
			return err
		}
	}

	n.state, err = state.Open(options)
	if err != nil {
		return err
	}
	n.teardown.push("state file", n.closeState)

	switch err := n.state.Err(); {
	case err == nil:
		n.log.Info().Str("file", n.state.Path()).Msg("using state file")
	case n.options.Text == nil:
		n.log.Error().Err(err).Msg("cannot keep changes on this node's disk; set server.state_dir")
	}
	return n.checkState(cfg)
}

// checkState rejects a configuration whose usage would be lost at the next restart.
func (n *Node) checkState(cfg *config.Config) error {
	if !n.state.IsReadOnly() {
		return nil
	}
	return cfg.CheckWithoutDisk(n.state.Err())
}

// stateFailure returns why the state file cannot be written, or "".
func (n *Node) stateFailure() string {
	if err := n.state.Err(); err != nil {
		return err.Error()
	}
	return ""
}

func (n *Node) closeState(context.Context) error {
	closeFile := n.state.Close
	if n.background.ctx == nil { // the last step of build sets it
		closeFile = n.state.Abandon
	}

	closed := make(chan error, 1)
	go func() { closed <- closeFile() }()

	select {
	case err := <-closed:
		return err
	case <-time.After(closeStateTimeout):
		return fmt.Errorf("the disk of %s does not respond", n.state.Path())
	}
}

// stateDirectory returns the state directory, or "" if there is none. The default follows the XDG Base Directory
// Specification.
func stateDirectory(cfg *config.Config, lookup strictyaml.Lookup) (string, state.Adoption) {
	if cfg.Source().IsSet("server.state_dir") && cfg.Server.StateDir != "" {
		return cfg.Server.StateDir, state.AdoptAny
	}
	if cfg.Server.StateDir != "" {
		return filepath.SplitList(cfg.Server.StateDir)[0], state.AdoptRemoved // systemd can name several
	}

	if stateHome, _ := lookup(envvar.StateHome); filepath.IsAbs(stateHome) {
		return filepath.Join(stateHome, "gateway"), state.AdoptNone
	}
	if home, _ := lookup(envvar.Home); filepath.IsAbs(home) {
		return filepath.Join(home, ".local", "state", "gateway"), state.AdoptNone
	}
	return "", state.AdoptNone
}

// describeGateway returns what tells this gateway from others in the state directory.
func describeGateway(path string, cfg *config.Config, variables map[string]string) (state.Gateway, error) {
	// Symbolic links are not resolved, because Kubernetes and deployment tools point them at each new version.
	path, err := filepath.Abs(path)
	if err != nil {
		return state.Gateway{}, err
	}

	gateway := state.Gateway{
		Config:    path,
		Label:     cfg.Cluster.Label,
		Address:   net.JoinHostPort(cfg.Server.Host, strconv.Itoa(cfg.Server.Port)),
		Variables: map[string]string{},
	}

	ownAddresses := []string{
		cfg.Server.Host, strconv.Itoa(cfg.Server.Port), strconv.Itoa(cfg.Server.HTTPPort),
		cfg.Admin.Host, strconv.Itoa(cfg.Admin.Port),
		cfg.Cluster.Bind, cfg.Cluster.Advertise,
	}
	for name, value := range variables {
		if value == "" || !slices.Contains(ownAddresses, value) {
			hash := sha256.Sum256([]byte(name + "=" + value))
			gateway.Variables[name] = fmt.Sprintf("%x", hash[:4]) // the value may be a secret
		}
	}
	return gateway, nil
}

// recordVariables returns a lookup that adds to variables those that tell gateways apart: the ones that the text of the
// configuration names, and the defaults for Redis and the cluster key. An unset one is empty.
func recordVariables(lookup strictyaml.Lookup, text []byte, variables map[string]string) strictyaml.Lookup {
	return func(name string) (string, bool) {
		value, isSet := lookup(name)

		base := strings.TrimSuffix(name, "_FILE")
		if base == "REDIS_ADDR" || base == "CLUSTER_SECRET_KEY" || bytes.Contains(text, []byte("${"+base)) {
			variables[name] = value
		}
		return value, isSet
	}
}
