package state

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// UseKeys seals the file and its spares with the first of the cluster keys. If that fails for the node's own file, each
// write tries again, and fails until it has succeeded.
func (f *File) UseKeys(clusterKeys []secret.String) error {
	return errors.Join(f.resealOwn(clusterKeys), f.resealSpares(clusterKeys))
}

func (f *File) resealOwn(clusterKeys []secret.String) error {
	codecs, err := newCodecs(clusterKeys, f.id)
	if err != nil {
		return err
	}

	f.writing.Lock()
	f.wanted = codecs[0]
	isCurrent := f.db == nil || f.wanted.key.Fingerprint == f.codec.key.Fingerprint
	f.writing.Unlock()

	if isCurrent {
		return nil
	}
	return f.Write()
}

// resealSpares keeps the free files readable after a key rotation, and keeps a leaked key from opening them.
func (f *File) resealSpares(clusterKeys []secret.String) error {
	if f.readOnly != nil || len(clusterKeys) == 0 {
		return nil
	}

	return f.eachOtherFile(func(path string) error {
		spare, _, err := openForReading(path, clusterKeys)
		if err != nil {
			return err
		}
		_ = spare.Close() // nothing was written

		codecs, err := newCodecs(clusterKeys, spare.id)
		if err != nil || codecs[0].key.Fingerprint == spare.codec.key.Fingerprint {
			return err
		}

		// Verify it first, or the new checksum would cover up any damage.
		spare, err = openVerified(path, clusterKeys)
		if err != nil {
			return err
		}
		defer spare.Close()

		spare.wanted = codecs[0]
		records, err := spare.recode()
		if err != nil {
			return err
		}
		return spare.replaceLocked(records, spare.written) // a later time would make it the latest file
	})
}

// recode returns all records in the form of the codec f.wanted.
func (f *File) recode() (records []storedRecord, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		return eachStored(tx, func(stored storedRecord) error {
			record, err := f.codec.decode(stored)
			records = append(records, f.wanted.encode(record))
			return err
		})
	})
	return records, err
}

// resealLocked replaces the file with one that has the codec f.wanted.
func (f *File) resealLocked() error {
	records, err := f.recode()
	if err != nil {
		return err
	}

	// Without the lock, a starting node could open the old file, and get its lock after it was replaced.
	unlock, err := lockDirectory(f.options.Dir)
	if err != nil {
		return err
	}
	defer unlock()

	return f.replaceLocked(records, f.options.Now())
}

// replaceLocked creates the file with these records of the codec f.wanted, or replaces it atomically. So a file never
// exists without its header. The caller must also hold the lock of the directory.
func (f *File) replaceLocked(records []storedRecord, written time.Time) error {
	temporary := f.path + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	defer os.Remove(temporary)

	db, err := openForWriting(temporary)
	if err != nil {
		return err
	}

	err = db.Update(func(tx *bbolt.Tx) error {
		h := header{Format: format, ID: f.id, Key: f.wanted.key.Fingerprint, Written: written.UTC()}
		if err := put(tx, &h, records); err != nil {
			return err
		}
		return writeHeader(tx, h)
	})
	if err != nil {
		return errors.Join(err, db.Close())
	}

	info, err := os.Stat(temporary)
	if err == nil {
		err = os.Rename(temporary, f.path)
	}
	if err != nil {
		return errors.Join(err, db.Close())
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.db != nil {
		_ = f.db.Close() // its file no longer exists
	}
	f.db = db
	f.info = info
	f.codec = f.wanted
	return syncDirectory(filepath.Dir(f.path))
}

// syncDirectory makes a new name in a directory survive a power cut.
func syncDirectory(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
