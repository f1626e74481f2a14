package auth

import (
	"encoding/binary"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
)

// record is a list of strings in one allocation. Each follows its length, which is a varint. So a string costs one more
// byte, where a field of a struct would cost 16, and the rounding of another allocation.
type record string

// appendField appends a string to the bytes of a record.
func appendField[T ~string | []byte](to []byte, field T) []byte {
	to = binary.AppendUvarint(to, uint64(len(field)))
	return append(to, field...)
}

// cut returns the first string of the record, and the others. If there is none, both results are empty.
func (r record) cut() (first string, rest record) {
	length := 0
	for i := range len(r) {
		length |= int(r[i]&0x7f) << (7 * i)
		if r[i] < 0x80 {
			return string(r[i+1:][:length]), r[i+1+length:]
		}
	}
	return "", ""
}

// field returns the i-th string of the record, or "" if it has fewer.
func (r record) field(i int) (field string) {
	for range i + 1 {
		field, r = r.cut()
	}
	return field
}

// These are the fields of [Principal.record]. Those that each request reads come first, because reading one skips all
// before it.
const (
	userField         = iota
	claimSetField     // packed against [Principal.sample]
	headersField      // a record with a value for each of [Principal.headerNames], or sameAsUser; "" for no header
	claimValuesField  // a record, see [identity.claimValues]
	requirementsField // a byte for each of Options.Requirements, which is 1 if it is met
	tokenIDField
	issuedAtField // a varint
	allClaimsField
)

// sameAsUser replaces the value of a header that has the name of the user, as X-User-ID usually does. No header can
// have this value itself.
const sameAsUser = "\x00"

// identity is a [Principal] while it is built.
type identity struct {
	user   string
	issuer string

	headerNames  record
	headerValues []string // one for each name; "" for no header

	claimValues     []string     // values of Options.Claims, or textlessClaim
	allClaims       []byte       // JSON; empty without Options.KeepsAllClaims
	claimSet        claimset.Set // all claims, because an operator can block any of them later
	requirementsMet []bool       // results for Options.Requirements
	tokenID         string       // claim jti, or ""
	issuedAt        unixMilli    // claim iat, or zero

	sample  claimset.Sample // can be empty
	refresh *refreshToken
}

// principal packs the identity.
func (id *identity) principal() Principal {
	// These keep usual records off the heap until they are copied.
	var buffer, partBuffer [256]byte

	packed := appendField(buffer[:0], id.user)
	packed = appendField(packed, id.claimSet.Pack(id.sample))

	part := partBuffer[:0]
	for _, value := range id.headerValues {
		if value == id.user {
			value = sameAsUser
		}
		part = appendField(part, value)
	}
	packed = appendField(packed, part)

	part = part[:0]
	for _, value := range id.claimValues {
		part = appendField(part, value)
	}
	packed = appendField(packed, part)

	part = append(part[:0], make([]byte, len(id.requirementsMet))...)
	for i, isMet := range id.requirementsMet {
		if isMet {
			part[i] = 1
		}
	}
	packed = appendField(packed, part)

	packed = appendField(packed, id.tokenID)
	packed = appendField(packed, binary.AppendVarint(part[:0], int64(id.issuedAt)))
	packed = appendField(packed, id.allClaims)

	p := Principal{Issuer: id.issuer, headerNames: id.headerNames, sample: id.sample, refresh: id.refresh}
	p.setRecord(record(packed))
	return p
}

// claimSampler chooses the sample against which the claims of an issuer's tokens are packed. It is safe for concurrent
// use.
//
// The first token can be unusual, such as the token of a health check. So it takes the 1st, 2nd, 4th, 8th and so on.
// Cached tokens keep their samples in memory, and this way there are never more than a few dozen.
type claimSampler struct {
	tokens atomic.Uint64
	latest atomic.Pointer[claimset.Sample]
}

// sampleFor returns the sample for a token with these claims.
func (s *claimSampler) sampleFor(claims claimset.Set) claimset.Sample {
	sample := s.latest.Load()

	count := s.tokens.Add(1)
	if isPowerOfTwo := count&(count-1) == 0; isPowerOfTwo || sample == nil {
		sample = new(claims.Sample())
		s.latest.Store(sample)
	}
	return *sample
}
