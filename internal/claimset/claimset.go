// Package claimset stores the claims of a caller as hashes, so that a block of a claim can find the caller.
//
// An operator can block any claim at any time, also while a token is cached or a stream is open. So the gateway must
// keep all claims of a caller, and a hash needs only 8 bytes for each value. The blocks are indexed by the same hashes,
// so a check takes one map lookup for each value of the caller, however many blocks there are.
//
// A hash is the first 64 bits of SHA-256. With 100,000 blocks, one in 10^13 callers with 20 values is blocked by
// mistake. A weaker hash would let customers choose a name that collides with another's, and get both blocked. Hashes
// are never stored or sent.
//
// Most claims are the same for the users of an issuer, such as the audience, the scopes and the roles. So a set that is
// kept for long can be packed against a [Sample], and then needs only a bit for each claim that it shares with it.
package claimset

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"math/bits"
	"slices"
)

// MaxBytes is the size of the longest name, and of the longest value, that a [Set] can hold.
const MaxBytes = 512

const (
	hashBytes = 8
	// maxSample is how many claims a [Sample] has at most. A word of the size of a hash has a bit for each.
	maxSample = 8 * hashBytes
)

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
type Set struct {
	// words are the hashes. With a sample, the first word is a bitmap of the sample's hashes that are in the
	// set, and only the other hashes follow.
	words  string
	sample Sample
}

// Sample holds the claims of one caller, in the hope that others share many of them. The zero value has none.
type Sample struct{ hashes string }

// Size returns how many bytes of memory the sample refers to.
func (s Sample) Size() int { return len(s.hashes) }

// wordAt returns the i-th number in a string of 64-bit numbers.
func wordAt(words string, i int) uint64 {
	return binary.LittleEndian.Uint64([]byte(words[i*hashBytes:][:hashBytes]))
}

// All iterates over the hashes.
func (s Set) All() iter.Seq[Hash] {
	return func(yield func(Hash) bool) {
		first := 0
		if s.sample != (Sample{}) {
			first = 1
			for shared := wordAt(s.words, 0); shared != 0; shared &= shared - 1 {
				if !yield(Hash(wordAt(s.sample.hashes, bits.TrailingZeros64(shared)))) {
					return
				}
			}
		}

		for i := first; i < len(s.words)/hashBytes; i++ {
			if !yield(Hash(wordAt(s.words, i))) {
				return
			}
		}
	}
}

// Sample returns the set as a sample. It leaves out claims if there are very many.
func (s Set) Sample() Sample {
	hashes := s.Pack(Sample{})
	return Sample{hashes: string(hashes[:min(len(hashes), maxSample*hashBytes)])}
}

// Pack returns what [Unpack] needs besides the sample to restore the set.
func (s Set) Pack(sample Sample) []byte {
	words := make([]byte, 0, hashBytes+len(s.words))
	if sample != (Sample{}) {
		words = words[:hashBytes]
	}

	for hash := range s.All() {
		if i := sample.indexOf(hash); i >= 0 {
			words[i/8] |= 1 << (i % 8)
		} else {
			words = binary.LittleEndian.AppendUint64(words, uint64(hash))
		}
	}
	return words
}

// indexOf returns the position of a hash in the sample, or -1.
func (s Sample) indexOf(hash Hash) int {
	for i := range len(s.hashes) / hashBytes {
		if Hash(wordAt(s.hashes, i)) == hash {
			return i
		}
	}
	return -1
}

// Unpack returns the set that [Set.Pack] has packed against this sample. It does not allocate.
func Unpack(packed string, sample Sample) Set { return Set{words: packed, sample: sample} }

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

	var buffer [maxSample * hashBytes]byte // keeps usual sets off the heap until they are copied
	words := buffer[:0]
	for _, hash := range b.hashes {
		words = binary.LittleEndian.AppendUint64(words, uint64(hash))
	}
	return Set{words: string(words)}
}
