package state

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"go.etcd.io/bbolt"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	// format is the version of the file's layout. A new table needs no new version, because all tables are preserved.
	format = 1

	// headerName is the bucket of the header, and its key. Each other bucket is a table.
	headerName = "header"
)

// header describes a file. It is stored as a CRC-32 of its JSON, followed by that JSON.
type header struct {
	Format int `json:"format"`
	// ID is random, and stays the same when the file is replaced.
	ID string `json:"id"`
	// Key is the fingerprint of the key that seals the records. It is empty if they are not sealed.
	Key     string    `json:"key,omitempty"`
	Written time.Time `json:"written"`
	// Sum is the sum of the checksums of all records. bbolt has no checksums for its data.
	Sum uint64 `json:"sum"`
}

func readHeader(tx *bbolt.Tx) (header, error) {
	var stored []byte
	if bucket := tx.Bucket([]byte(headerName)); bucket != nil {
		stored = bucket.Get([]byte(headerName))
	}
	if len(stored) < crc32.Size || binary.BigEndian.Uint32(stored) != crc32.ChecksumIEEE(stored[crc32.Size:]) {
		return header{}, errors.New("its header is missing or has a wrong checksum")
	}

	var h header
	err := json.Unmarshal(stored[crc32.Size:], &h)
	return h, err
}

func writeHeader(tx *bbolt.Tx, h header) error {
	text, err := json.Marshal(h)
	if err != nil {
		return err
	}
	bucket, err := tx.CreateBucketIfNotExists([]byte(headerName))
	if err != nil {
		return err
	}

	stored := binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(text))
	return bucket.Put([]byte(headerName), append(stored, text...))
}

// storedRecord is a [Record] in the form in which the file has it.
type storedRecord struct {
	table []byte
	name  []byte // a hash of the record's key
	data  []byte // the record's key and value; nil if there is no such record
}

// checksum returns the record's part of [header.Sum].
func (r storedRecord) checksum() uint64 {
	if r.data == nil {
		return 0
	}

	sum := crc32.ChecksumIEEE(r.table)
	sum = crc32.Update(sum, crc32.IEEETable, r.name)
	return uint64(crc32.Update(sum, crc32.IEEETable, r.data))
}

// associatedData keeps a sealed record from being copied to another name or table.
func (r storedRecord) associatedData() []byte {
	return append(wire.AppendBytes(nil, r.table), r.name...)
}

// codec converts records to their stored form and back. The zero value does not seal them.
type codec struct{ key sealed.Key }

// newCodecs returns a codec for each cluster key, in the same order, and then the one that does not seal. Each file has
// keys of its own, which are derived from its ID.
func newCodecs(clusterKeys []secret.String, fileID string) ([]codec, error) {
	var codecs []codec
	for _, clusterKey := range clusterKeys {
		var keyring sealed.Keyring
		if err := keyring.Use([]secret.String{clusterKey + secret.String(" state file "+fileID)}); err != nil {
			return nil, err
		}
		codecs = append(codecs, codec{key: keyring.Keys()[0]})
	}
	return append(codecs, codec{}), nil
}

func (c codec) isSealed() bool { return c.key.AEAD != nil }

// name returns the name under which a key is stored.
func (c codec) name(key string) []byte {
	if c.isSealed() {
		return []byte(c.key.Hide(key))
	}

	sum := sha256.Sum256([]byte(key))
	return sum[:]
}

func (c codec) encode(r Record) storedRecord {
	stored := storedRecord{table: []byte(r.Table), name: c.name(r.Key)}
	if len(r.Value) == 0 {
		return stored
	}

	stored.data = append(wire.AppendBytes([]byte{wire.Version}, r.Key), r.Value...)
	if c.isSealed() {
		stored.data = c.key.Seal(nil, nil, stored.data, stored.associatedData())
	}
	return stored
}

// decode reverses [codec.encode]. The result shares no memory with the file.
func (c codec) decode(stored storedRecord) (Record, error) {
	data := stored.data
	if c.isSealed() {
		var err error
		data, err = c.key.Open(nil, nil, data, stored.associatedData())
		if err != nil {
			return Record{}, fmt.Errorf("a record in the table %s was changed: %w", stored.table, err)
		}
	}

	r := wire.Open(data)
	key := string(r.Bytes())
	return Record{Table: string(stored.table), Key: key, Value: append([]byte(nil), r.Rest()...)}, r.Err()
}

// eachStored visits the records of all tables.
func eachStored(tx *bbolt.Tx, each func(storedRecord) error) error {
	return tx.ForEach(func(table []byte, _ *bbolt.Bucket) error {
		if string(table) == headerName {
			return nil
		}
		return eachStoredIn(tx, table, each)
	})
}

// eachStoredIn visits the records of a table, which need not exist.
func eachStoredIn(tx *bbolt.Tx, table []byte, each func(storedRecord) error) error {
	bucket := tx.Bucket(table)
	if bucket == nil {
		return nil
	}

	return bucket.ForEach(func(name, data []byte) error {
		return each(storedRecord{table: table, name: name, data: data})
	})
}
