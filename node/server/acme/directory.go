package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// secretName is the file with the secret from which a single node derives its account key.
const secretName = "account"

var errNoResponse = errors.New("the file system does not respond")

// Directory replaces Redis as the store for a single node. Each value is a file that only its owner can read. The locks
// are in memory.
type Directory struct {
	path  string
	locks sync.Map // maps the name of a lock to its owner
	calls sync.Map // maps the name of a value to the context.Context of the call that is accessing its file
}

// NewDirectory returns the store at path, which the first write creates.
func NewDirectory(path string) *Directory { return &Directory{path: path} }

// OpenDirectory opens the store at path. It also returns the secret for [Options.Key], which is kept in a file there.
// It creates the directory and the secret if they do not exist.
func OpenDirectory(path string) (*Directory, secret.String, error) {
	d := NewDirectory(path)

	key, err := d.Get(context.Background(), secretName)
	if err == nil && len(key) == 0 {
		key = []byte(rand.Text())
		err = d.Put(context.Background(), secretName, key)
	}
	return d, secret.String(key), err
}

func (d *Directory) file(name string) string {
	return filepath.Join(d.path, url.QueryEscape(strings.TrimSpace(name)))
}

// Get returns the value with this name, or nil if there is none.
func (d *Directory) Get(ctx context.Context, name string) ([]byte, error) {
	value, err := d.access(ctx, name, func() ([]byte, error) { return os.ReadFile(d.file(name)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return value, err
}

// Put stores a value. After a timeout, the value may still be written.
func (d *Directory) Put(ctx context.Context, name string, value []byte) error {
	_, err := d.access(ctx, name, func() ([]byte, error) { return nil, d.write(name, value) })
	return err
}

// delete removes a value, if it exists.
func (d *Directory) delete(ctx context.Context, name string) error {
	_, err := d.access(ctx, name, func() ([]byte, error) { return nil, os.Remove(d.file(name)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// access runs an operation on the file of a value. It waits until ctx ends, and for at most storeTimeout per operation.
//
// A system call cannot be canceled, and on NFS it can block for good. So the operation has its own goroutine, and each
// file has only one at a time. That bounds the goroutines, and keeps a late write from replacing a newer one.
func (d *Directory) access(ctx context.Context, name string, operation func() ([]byte, error)) ([]byte, error) {
	for ctx.Err() == nil {
		call, finish := context.WithTimeoutCause(context.Background(), storeTimeout, errNoResponse)
		var value []byte
		var err error

		running, isBusy := d.calls.LoadOrStore(name, call)
		if isBusy {
			finish()
			call = running.(context.Context)
		} else {
			go func() {
				defer finish()
				value, err = operation()
				d.calls.Delete(name)
			}()
		}

		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s: %w", d.file(name), errNoResponse)
		case <-call.Done():
		}
		if errors.Is(context.Cause(call), errNoResponse) {
			return nil, fmt.Errorf("%s: %w", d.file(name), errNoResponse)
		}
		if !isBusy {
			return value, err
		}
	}
	return nil, ctx.Err()
}

// write replaces a file atomically, so that a crash or a concurrent writer leaves a complete value.
func (d *Directory) write(name string, value []byte) error {
	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return err
	}
	temp, err := os.CreateTemp(d.path, ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())

	_, writeErr := temp.Write(value)
	syncErr := temp.Sync()
	closeErr := temp.Close()
	if err := errors.Join(writeErr, syncErr, closeErr); err != nil {
		return err
	}

	return os.Rename(temp.Name(), d.file(name))
}

// Lock implements [Locks] for the goroutines of one node. Its locks need not expire, because a crash frees them all.
func (d *Directory) Lock(_ context.Context, name, owner string, _ time.Duration) (bool, error) {
	holder, _ := d.locks.LoadOrStore(name, owner)
	return holder == owner, nil
}

// Unlock implements [Locks].
func (d *Directory) Unlock(_ context.Context, name, owner string) error {
	d.locks.CompareAndDelete(name, owner)
	return nil
}

// NewEncryptedDirectory returns the [Options.Disk] of a node with a cluster key. Several nodes can share the directory,
// which the first write creates. It returns only the files that a cluster key decrypts.
func NewEncryptedDirectory(path string, keyring *sealed.Keyring) sealed.Store {
	return sealed.Store{Values: NewDirectory(path), Keyring: keyring}
}
