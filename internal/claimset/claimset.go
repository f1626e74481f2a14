// Package claimset stores the claims of a caller as hashes, so that a block of a claim can find the caller.
//
// An operator can block any claim at any time, also while a token is cached or a stream is open. So the gateway must
// keep all claims of a caller, and a hash needs only 8 bytes for each value. The blocks are indexed by the same hashes,
// so a check takes one map lookup for each value of the caller, however many blocks there are.
//
// A hash is the first 64 bits of SHA-256. With 100,000 blocks, one in 10^13 callers with 20 values is blocked by
// mistake. A weaker hash would let customers choose a name that collides with another's, and get both blocked. Hashes
// are never stored or sent.
package claimset

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"slices"
	"strings"
)

// MaxBytes is the size of the longest name, and of the longest value, that a [Set] can hold.
const MaxBytes = 512

const hashBytes = 8

// Hash identifies the name of a claim together with one value.
type Hash uint64

// HashOf returns the hash of a claim with one value.
func HashOf(name, value string) Hash {
	var buffer [128]byte // keeps usual claims off the heap

	// The length keeps the name "ab" with the value "c" apart from "a" with "bc".
	text := binary.AppendUvarint(buffer[:0], uint64(len(name)))
	text = append(text, name...)
	text = append(text, value...)

	sum := sha256.Sum256(text)
	return Hash(binary.LittleEndian.Uint64(sum[:]))
}

// IsTimestamp reports whether a claim says when a token is valid, and so nothing about its caller. A [Set] omits it.
func IsTimestamp(name string) bool { return name == "exp" || name == "iat" || name == "nbf" }

// Set is an immutable set of hashes. The zero value is empty. It shares no memory with the claims.
type Set string

// All iterates over the hashes.
func (s Set) All() iter.Seq[Hash] {
	return func(yield func(Hash) bool) {
		for i := range len(s) / hashBytes {
			if !yield(Hash(binary.LittleEndian.Uint64([]byte(s[i*hashBytes:][:hashBytes])))) {
				return
			}
		}
	}
}

// Builder collects the claims of a [Set]. The zero value is ready to use.
type Builder struct{ hashes []Hash }

// Add adds one value of a claim. It ignores what cannot be blocked: an empty value, a timestamp, and a name or a value
// of more than [MaxBytes].
func (b *Builder) Add(name, value string) {
	if value == "" || IsTimestamp(name) || len(name) > MaxBytes || len(value) > MaxBytes {
		return
	}

	if b.hashes == nil {
		b.hashes = make([]Hash, 0, 8) // enough for most callers
	}
	b.hashes = append(b.hashes, HashOf(name, value))
}

// Set returns the claims that were added.
func (b *Builder) Set() Set {
	slices.Sort(b.hashes)
	b.hashes = slices.Compact(b.hashes)

	var set strings.Builder
	set.Grow(len(b.hashes) * hashBytes)
	for _, hash := range b.hashes {
		var buffer [hashBytes]byte
		set.Write(binary.LittleEndian.AppendUint64(buffer[:0], uint64(hash)))
	}
	return Set(set.String())
}
