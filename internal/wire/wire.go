// Package wire reads and writes the binary messages of gossip.
//
// A message begins with its version. The nodes of a cluster can run different releases, so a later version only adds to
// the format: fields at the end of an element, and elements of new kinds. Readers ignore what they do not know. An
// incompatible format must be gossiped under a new key of the shared state instead, which older releases do not read.
//
// Its tests are those of its users, such as cluster and proxy/breaker.
package wire

import (
	"encoding/binary"
	"errors"
)

// Version is the first byte of the messages of this release.
const Version = 1

var errTruncated = errors.New("message is truncated")

// Reader reads the values of a message. After an error, all further values are zero.
type Reader struct {
	rest []byte
	err  error
}

// Open returns a reader for what follows the version in a message. If the version is missing, the reader has an error.
func Open(message []byte) *Reader {
	r := &Reader{rest: message}
	if r.Uvarint() < Version {
		r.Fail(errors.New("message has no version"))
	}
	return r
}

// More reports whether there is another value.
func (r *Reader) More() bool { return len(r.rest) > 0 }

// Rest returns what has not been read yet. The result shares the memory of the message.
func (r *Reader) Rest() []byte { return r.rest }

// Err returns the first error.
func (r *Reader) Err() error { return r.err }

// Fail records an error, unless there was one before, and discards the rest of the message.
func (r *Reader) Fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.rest = nil
}

// Uvarint reads a number.
func (r *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 {
		r.Fail(errTruncated)
		return 0
	}

	r.rest = r.rest[n:]
	return v
}

// Bytes reads what [AppendBytes] has written. The result shares the memory of the message.
func (r *Reader) Bytes() []byte {
	n := r.Uvarint()
	if n > uint64(len(r.rest)) {
		r.Fail(errTruncated)
		return nil
	}

	data := r.rest[:n:n]
	r.rest = r.rest[n:]
	return data
}

// Element returns a reader for the next element, which is a group of values that one call of [AppendBytes] has written.
func (r *Reader) Element() *Reader { return &Reader{rest: r.Bytes(), err: r.err} }

// AppendBytes appends the length of data as a uvarint, followed by data.
func AppendBytes[T string | []byte](out []byte, data T) []byte {
	return append(binary.AppendUvarint(out, uint64(len(data))), data...)
}
