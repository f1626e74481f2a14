package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Directory has the values and the locks of a single node. Each value is a file that only its owner can read.
type Directory struct {
	path  string
	locks sync.Map // by name, the time.Time at which a lock expires
}

// OpenDirectory returns a directory and the key for [Options.Key] that it contains. It creates both if necessary.
func OpenDirectory(path string) (*Directory, secret.String, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, "", err
	}
	d := &Directory{path: path}
	key, err := d.Get(context.Background(), "account")
	if err == nil && len(key) == 0 {
		key = []byte(rand.Text())
		err = d.Put(context.Background(), "account", key)
	}
	return d, secret.String(key), err
}

func (d *Directory) file(name string) string {
	return filepath.Join(d.path, url.QueryEscape(strings.TrimSpace(name)))
}

// Get returns nil if there is no such value.
func (d *Directory) Get(_ context.Context, name string) ([]byte, error) {
	value, err := os.ReadFile(d.file(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return value, err
}

// Put replaces a file atomically, so that a crash leaves the old or the new value.
func (d *Directory) Put(_ context.Context, name string, value []byte) error {
	f, err := os.CreateTemp(d.path, ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(value)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), d.file(name))
}

// Lock implements [Locks]. On a single node, it only enforces the backoff after failed orders.
func (d *Directory) Lock(_ context.Context, name string, duration time.Duration) (bool, error) {
	expiry := time.Now().Add(duration)
	old, isHeld := d.locks.LoadOrStore(name, expiry)
	return !isHeld || (!time.Now().Before(old.(time.Time)) && d.locks.CompareAndSwap(name, old, expiry)), nil
}

// Unlock implements [Locks].
func (d *Directory) Unlock(_ context.Context, name string) error {
	d.locks.Delete(name)
	return nil
}
