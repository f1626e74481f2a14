package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"runtime"
	"runtime/debug"

	"go.etcd.io/bbolt"
)

var errUnreadablePage = errors.New("a page is unreadable")

// guard turns a panic into an error. bbolt panics at a damaged page, and reading its memory map faults if the disk
// fails or the file was cut short.
func guard(access func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case runtime.Error:
			err = errUnreadablePage // its text is about memory, and reads like a bug
		default:
			err = fmt.Errorf("%w: %v", errUnreadablePage, cause)
		}
	}()

	return access()
}

// verify reads a whole file, and returns an error if any part of its contents is damaged.
func verify(db *bbolt.DB, h header) error {
	if err := verifyMetaPages(db); err != nil {
		return err
	}

	return db.View(func(tx *bbolt.Tx) error {
		var sum uint64
		err := eachStored(tx, func(r storedRecord) error {
			sum += r.checksum()
			return nil
		})
		if err == nil && sum != h.Sum {
			return errors.New("its records have a wrong checksum")
		}

		// This finds a damaged list of free pages, with which later writes would overwrite records.
		for problem := range tx.Check() {
			err = cmp.Or(err, problem)
		}
		return err
	})
}

// These are positions in a meta page of bbolt. Its checksum is the FNV-1a hash of the bytes between them.
const (
	metaStart    = 16
	metaChecksum = 72
)

// verifyMetaPages checks the first two pages, which point to the last two transactions. If the newer one is damaged,
// bbolt silently uses the older one, and so drops a write that was acknowledged. A power cut does not cause such
// damage, because the fields of a meta page are in one sector.
func verifyMetaPages(db *bbolt.DB) error {
	file, err := os.Open(db.Path())
	if err != nil {
		return err
	}
	defer file.Close()

	for page := range 2 {
		meta := make([]byte, metaChecksum+8)
		if _, err := file.ReadAt(meta, int64(page*db.Info().PageSize)); err != nil {
			return err
		}

		hash := fnv.New64a()
		hash.Write(meta[metaStart:metaChecksum])
		if hash.Sum64() != binary.NativeEndian.Uint64(meta[metaChecksum:]) {
			return fmt.Errorf("page %d has a wrong checksum", page)
		}
	}
	return nil
}
