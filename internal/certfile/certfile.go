// Package certfile reads certificates and keys from PEM files.
//
// The standard library skips a block that it cannot read, so a chain that is cut off loads as a shorter chain, which
// clients cannot verify. Here, such a block is an error that names its line, as in nginx. See [Blocks].
package certfile

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// SystemRoots is the setting to pass to [Advice] for connections that have no ca_file. Such connections use the
// system's roots, which package x509 reads from the file that SSL_CERT_FILE names.
const SystemRoots = "the environment variable SSL_CERT_FILE"

// Advice returns a hint to use the named setting if err is about an unknown certificate authority, and "" otherwise.
func Advice(err error, setting string) string {
	if !errors.As(err, &x509.UnknownAuthorityError{}) {
		return ""
	}
	return "to trust a private certificate authority, name its PEM file in " + setting
}

// WithAdvice adds the [Advice] to err, if there is any.
func WithAdvice(err error, setting string) error {
	advice := Advice(err, setting)
	if advice == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, advice)
}

// reloadInterval limits how often the files are checked.
const reloadInterval = time.Second

// Reloader provides a TLS certificate and reloads it when its PEM files change. It checks the
// files during handshakes, so it needs no goroutine. If the new files cannot be loaded, for example
// because only one was replaced so far, the current certificate stays in use. It is safe for
// concurrent use.
type Reloader struct {
	certFile, keyFile string
	onReload          func(error) // called after each reload, with nil on success

	mu        sync.Mutex
	current   *tls.Certificate
	err       error // of the last reload
	lastState [2]fileState
	lastCheck time.Time
}

type fileState struct {
	changed time.Time
	size    int64
}

// NewReloader loads the certificate. onReload is called after each later reload and may be nil.
func NewReloader(certFile, keyFile string, onReload func(error)) (*Reloader, error) {
	if onReload == nil {
		onReload = func(error) {}
	}

	c := &Reloader{certFile: certFile, keyFile: keyFile, onReload: onReload}
	c.lastState = c.fileStates()
	c.lastCheck = time.Now()

	var err error
	c.current, err = ReadKeyPair(certFile, keyFile)
	return c, err
}

// Certificate returns the current certificate. At most once a second, it checks whether the files have changed.
func (c *Reloader) Certificate() *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()

	if now := time.Now(); now.Sub(c.lastCheck) >= reloadInterval {
		c.lastCheck = now
		c.refreshLocked()
	}
	return c.current
}

// Err returns why the files have not replaced the current certificate, or nil if they have.
func (c *Reloader) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

func (c *Reloader) refreshLocked() {
	states := c.fileStates()
	if states == c.lastState {
		return
	}
	c.lastState = states

	next, err := ReadKeyPair(c.certFile, c.keyFile)
	if err == nil {
		c.current = next
	}
	c.err = err
	c.onReload(err)
}

func (c *Reloader) fileStates() (states [2]fileState) {
	for i, name := range [...]string{c.certFile, c.keyFile} {
		if info, err := os.Stat(name); err == nil {
			states[i] = fileState{changed: info.ModTime(), size: info.Size()}
		}
	}
	return states
}
