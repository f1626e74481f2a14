package state

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
)

// Record is a value with its key, in one of the tables of a [File]. The name of the table is not sealed.
type Record struct {
	Table string
	Key   string
	Value []byte // empty to delete the key
}

// File is the state file of one node. All methods are safe for concurrent use, and wait for the disk.
type File struct {
	options Options
	dir     string // the gateway's subdirectory, or "" if there is none
	path    string // "" if there is no file
	id      string
	written time.Time // when the file was last written before it was opened; zero for a new file

	hasCreatedDir bool // dir did not exist before, under any name

	readOnly  error                     // why no write can succeed
	failure   atomic.Pointer[error]     // the result of the last write
	busySince atomic.Pointer[time.Time] // when the write in progress began; nil if there is none

	writing sync.Mutex  // held during a write, and guards the next two fields
	info    os.FileInfo // identifies the open file
	wanted  codec       // the next write replaces the file if it has another codec

	mu    sync.RWMutex // held for reading during a transaction; changing the fields below also needs writing
	db    *bbolt.DB    // nil if there is no file
	codec codec
}

// Dir returns the gateway's subdirectory, or "" if it does not exist and cannot be created.
func (f *File) Dir() string { return f.dir }

// Path returns the path of the file, or "" if it does not exist and cannot be created.
func (f *File) Path() string { return f.path }

// ID returns a random name that the file keeps for life, and which thus identifies a node across restarts.
func (f *File) ID() string { return f.id }

// IsReadOnly reports whether the file could not be opened for writing. [File.Err] then has the reason.
func (f *File) IsReadOnly() bool { return f.readOnly != nil }

// Err returns why the file is read-only, that a write hangs, or else the error of the last write. It does not wait for
// the disk.
func (f *File) Err() error {
	if since := f.busySince.Load(); since != nil && time.Since(*since) >= WriteTimeout {
		return fmt.Errorf("cannot write %s: %w", f.path, ErrHung)
	}
	if failure := f.failure.Load(); failure != nil {
		return *failure
	}
	return f.readOnly
}

// Get returns the value of a key, or nil if there is none.
func (f *File) Get(table, key string) (value []byte, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		stored := f.codec.encode(Record{Table: table, Key: key})
		if bucket := tx.Bucket(stored.table); bucket != nil {
			stored.data = bucket.Get(stored.name)
		}
		if stored.data == nil {
			return nil
		}

		record, err := f.codec.decode(stored)
		value = record.Value
		return err
	})
	return value, err
}

// Each visits the records of a table in no particular order, until each returns an error. each may keep the value, and
// must not use f. It should be quick, because a write that makes the file grow waits for it.
func (f *File) Each(table string, each func(key string, value []byte) error) error {
	return f.view(func(tx *bbolt.Tx) error {
		return eachStoredIn(tx, []byte(table), func(stored storedRecord) error {
			record, err := f.codec.decode(stored)
			if err != nil {
				return err
			}
			return each(record.Key, record.Value)
		})
	})
}

// Tables returns the sorted names of the tables that begin with prefix.
func (f *File) Tables(prefix string) (names []string, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
			if table := string(name); table != headerName && strings.HasPrefix(table, prefix) {
				names = append(names, table)
			}
			return nil
		})
	})
	return names, err
}

func (f *File) view(read func(*bbolt.Tx) error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()

	if f.db == nil {
		return nil
	}
	if err := guard(func() error { return f.db.View(read) }); err != nil {
		return fmt.Errorf("cannot read %s: %w", f.path, err)
	}
	return nil
}

// Write stores all records or none, and returns when they are synced to the disk. Of two records with the same key, the
// later one wins.
func (f *File) Write(records ...Record) error {
	return f.update(func(tx *bbolt.Tx, h *header) error {
		stored := make([]storedRecord, len(records))
		for i, r := range records {
			stored[i] = f.codec.encode(r)
		}
		return put(tx, h, stored)
	})
}

// put writes or deletes records, and updates the header's sum.
func put(tx *bbolt.Tx, h *header, records []storedRecord) error {
	// bbolt splits a page only when it commits, so many records in random order would take quadratic time.
	slices.SortStableFunc(records, func(a, b storedRecord) int {
		return cmp.Or(bytes.Compare(a.table, b.table), bytes.Compare(a.name, b.name))
	})

	for _, r := range records {
		bucket, err := tx.CreateBucketIfNotExists(r.table)
		if err != nil {
			return err
		}

		old := r
		old.data = bucket.Get(r.name)
		h.Sum += r.checksum() - old.checksum()

		if r.data == nil {
			err = bucket.Delete(r.name)
		} else {
			err = bucket.Put(r.name, r.data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// DropTable deletes a table, if it exists.
func (f *File) DropTable(table string) error {
	return f.update(func(tx *bbolt.Tx, h *header) error {
		if tx.Bucket([]byte(table)) == nil {
			return nil
		}

		err := eachStoredIn(tx, []byte(table), func(r storedRecord) error {
			h.Sum -= r.checksum()
			return nil
		})
		return cmp.Or(err, tx.DeleteBucket([]byte(table)))
	})
}

// update runs a transaction that changes the file and its header, and records the result for [File.Err].
func (f *File) update(change func(*bbolt.Tx, *header) error) error {
	if f.readOnly != nil {
		return f.readOnly
	}

	f.writing.Lock()
	defer f.writing.Unlock()

	if f.isBroken() {
		return f.Err()
	}

	f.busySince.Store(new(time.Now()))
	defer f.busySince.Store(nil)

	err := guard(func() error { return f.updateLocked(change) })
	if err != nil {
		err = fmt.Errorf("cannot write %s: %w", f.path, err)
	}
	f.failure.Store(&err)
	return err
}

// isBroken reports whether a write has panicked. bbolt may then hold its lock for good.
func (f *File) isBroken() bool { return errors.Is(f.Err(), errUnreadablePage) }

var errRemoved = errors.New("it was deleted or replaced while the node was running; restart the node")

func (f *File) updateLocked(change func(*bbolt.Tx, *header) error) error {
	// A write to a deleted file would succeed, and be lost.
	if info, err := os.Stat(f.path); err != nil || !os.SameFile(info, f.info) {
		return errRemoved
	}

	if f.wanted.key.Fingerprint != f.codec.key.Fingerprint {
		if err := f.resealLocked(); err != nil {
			return err
		}
	}

	return f.db.Update(func(tx *bbolt.Tx) error {
		h, err := readHeader(tx)
		if err != nil {
			return err
		}
		if err := change(tx, &h); err != nil {
			return err
		}

		h.Written = f.options.Now().UTC()
		return writeHeader(tx, h)
	})
}

// Close releases the file for other nodes. Reads and writes fail afterwards.
func (f *File) Close() error {
	f.writing.Lock()
	defer f.writing.Unlock()

	if f.db == nil || f.isBroken() {
		return nil
	}
	f.wanted = f.codec // so that no late write replaces the file
	return f.db.Close()
}
