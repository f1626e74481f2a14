package state

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gofrs/flock"
)

// gatewayFile is the file in a subdirectory that has its [Gateway] as JSON.
const gatewayFile = "gateway.json"

// Gateway tells apart the gateways that share a state directory. Nodes with the same Config, Label and Address share a
// subdirectory.
type Gateway struct {
	Config  string `json:"config"`  // the absolute path of the configuration file
	Label   string `json:"label"`   // cluster.label
	Address string `json:"address"` // of the data port, as configured

	// Variables has a hash of each environment variable that the configuration reads, by name, except for those with
	// the node's own addresses. They tell a gateway whose port has changed from another one with the same file.
	Variables map[string]string `json:"variables,omitempty"`
}

// Adoption says whether a gateway takes over the subdirectory of one with the same address, but with another
// configuration file. That is right if the file was moved, and a leak if it is another project's.
type Adoption int

// The more certain it is that a state directory is for one gateway, the more it adopts.
const (
	AdoptNone    Adoption = iota // all gateways of a user share the directory
	AdoptRemoved                 // the directory is for one service; adopt if the other file no longer exists
	AdoptAny                     // the configuration file names the directory
)

// succeeds reports whether g is the gateway that was formerly described as old.
func (g Gateway) succeeds(old Gateway, adopts Adoption) bool {
	if g.Label != old.Label {
		return false
	}

	if g.Config == old.Config {
		for name, hash := range g.Variables {
			if oldHash, wasRead := old.Variables[name]; wasRead && oldHash != hash {
				return false
			}
		}
		return true
	}

	_, err := os.Stat(old.Config)
	isRemoved := errors.Is(err, fs.ErrNotExist)
	return g.Address == old.Address && (adopts == AdoptAny || (adopts == AdoptRemoved && isRemoved))
}

// ownDirectory returns the path of the gateway's subdirectory. Its name begins with that of the configuration file.
func (o *Options) ownDirectory() string {
	g := o.Gateway
	hash := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", g.Config, g.Label, g.Address))

	name, _, _ := strings.Cut(filepath.Base(g.Config), ".")
	return filepath.Join(o.Dir, fmt.Sprintf("%.40s-%x", name, hash[:6]))
}

// claimDirectory makes sure that the gateway has a subdirectory: its own, that of its predecessor, or a new one. The
// caller must hold the lock.
func (o *Options) claimDirectory() (isNew bool, err error) {
	dir := o.ownDirectory()
	if _, err := os.Stat(dir); err == nil {
		_ = o.describe(dir) // a full disk must not make the node's file read-only for good
		return false, nil
	}

	predecessor := o.findPredecessor()
	if predecessor != "" {
		if err := os.Rename(predecessor, dir); err != nil {
			return false, err
		}
		o.Log.Info().Str("from", predecessor).Str("to", dir).
			Msg("the gateway has a new address or configuration path, and keeps its state")
	} else if err := os.Mkdir(dir, 0o700); err != nil {
		return false, err
	}

	return predecessor == "", errors.Join(o.describe(dir), syncDirectory(o.Dir), syncDirectory(filepath.Dir(o.Dir)))
}

// describe writes the gatewayFile, unless it is up to date.
func (o *Options) describe(dir string) error {
	text, err := json.MarshalIndent(o.Gateway, "", "  ")
	if err != nil {
		return err
	}

	path := filepath.Join(dir, gatewayFile)
	if old, _ := os.ReadFile(path); bytes.Equal(old, text) {
		return nil
	}
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// findPredecessor returns the subdirectory that this gateway had before its address or the path of its configuration
// changed. It returns "" unless exactly one fits and is not in use.
func (o *Options) findPredecessor() string {
	entries, _ := os.ReadDir(o.Dir)

	var related, candidates []string
	for _, entry := range entries {
		dir := filepath.Join(o.Dir, entry.Name())
		text, _ := os.ReadFile(filepath.Join(dir, gatewayFile))

		var old Gateway
		isRelated := json.Unmarshal(text, &old) == nil && (old.Config == o.Gateway.Config ||
			(old.Address == o.Gateway.Address && o.Adopts != AdoptNone))
		if !isRelated || isInUse(dir) {
			continue
		}

		related = append(related, dir)
		if o.Gateway.succeeds(old, o.Adopts) {
			candidates = append(candidates, dir)
		}
	}

	if len(candidates) == 1 {
		return candidates[0]
	}
	if len(related) > 0 {
		o.Log.Warn().Strs("others", related).Str("own", o.ownDirectory()).
			Msg("starting with an empty state beside that of a similar gateway; see docs/operate/state.md#location")
	}
	return ""
}

// isInUse reports whether a running node has a file in a subdirectory.
func isInUse(dir string) bool {
	paths, _ := listFiles(dir)
	for _, path := range paths {
		f, _, err := openForReading(path, nil)
		if errors.Is(err, errInUse) {
			return true
		}
		if err == nil {
			_ = f.Close() // nothing was written
		}
	}
	return false
}

// checkAbsence takes the error from looking for the gateway's subdirectory. It fails if the state directory exists but
// is closed to this user, because the subdirectory may then be there.
func (o *Options) checkAbsence(err error) error {
	if _, dirErr := os.Stat(o.Dir); dirErr == nil && errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("cannot read the state directory; it must belong to the gateway's user: %w", err)
	}
	return nil
}

const (
	// lockTimeout is how long a node waits while others choose and verify their files.
	lockTimeout       = time.Minute
	lockRetryInterval = 10 * time.Millisecond
)

var errLockTimeout = errors.New("another process has held the lock of the state directory for a minute")

// lockDirectory creates the state directory if necessary, and waits for its lock.
func lockDirectory(dir string) (unlock func(), err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), lockTimeout)
	defer cancel()

	lock := flock.New(filepath.Join(dir, "lock"))
	_, err = lock.TryLockContext(ctx, lockRetryInterval)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("%w: %s", errLockTimeout, lock.Path())
	}
	if err != nil {
		return nil, err
	}

	return func() { _ = lock.Unlock() }, nil // closing the file releases the lock in any case
}
