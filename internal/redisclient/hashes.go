package redisclient

import (
	"context"
	"errors"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// versionLength is the length of [Field.Version].
	versionLength = 28

	// One command carries at most batchFields fields and about batchBytes bytes. Redis runs one command at a time, so a
	// larger one would delay the calls for rate limits.
	batchFields = 200
	batchBytes  = 128 << 10

	// ownersName is the name of the value that lists the owners, see [Hashes.SetOwners].
	ownersName = "owner"
)

// Hashes are Redis hashes in which each field has a version, and the higher version wins.
type Hashes struct{ Client *Client }

// Field is a field of a hash.
type Field struct {
	Name string // must not be empty
	// Version has 28 digits. The last 10 are a random number below 2^32.
	Version string
	Value   []byte
}

// writeFields is the Lua script behind [Hashes.Write]. It stores a field only if its version is higher than the stored
// one. It also keeps the hash's digest (see [Hashes.Digest]) up to date, in the field with the empty name. The digest
// is the sum of the random numbers in all versions, modulo 2^32.
//
// ARGV has the lifetime of the hash in seconds, and then the name, the version and the value of each field.
const writeFields = `
local digest = redis.pcall("HGET", KEYS[1], "")
if type(digest) == "table" then
  if not string.find(digest.err, "WRONGTYPE") then
    return digest
  end

  -- Somebody has stored something else in the key.
  redis.call("DEL", KEYS[1])
  digest = 0
end
digest = tonumber(digest or 0) or 0

local function nonce(version)
  return tonumber(string.sub(version, 19)) or 0
end

for i = 2, #ARGV, 3 do
  local name = ARGV[i]
  local version = ARGV[i + 1]
  local value = ARGV[i + 2]
  local old = string.sub(redis.call("HGET", KEYS[1], name) or "", 1, 28)

  if value == "" and version == old then
    redis.call("HDEL", KEYS[1], name)
    digest = digest - nonce(old)
  elseif value ~= "" and version > old then
    redis.call("HSET", KEYS[1], name, version .. value)
    digest = digest - nonce(old) + nonce(version)
  end
end

redis.call("HSET", KEYS[1], "", string.format("%.0f", digest % 4294967296))
return redis.call("EXPIRE", KEYS[1], ARGV[1])`

// Write stores fields unless the hash has them with higher versions. A field without a value deletes the stored field,
// but only if that has exactly the same version.
func (h Hashes) Write(ctx context.Context, hash string, fields []Field) error {
	const argsPerField = 3

	for len(fields) > 0 {
		// Move as many fields into the command as fit.
		args := []any{int(valueTime.Seconds())}
		size := 0
		for len(fields) > 0 && size < batchBytes && len(args) < argsPerField*batchFields {
			field := fields[0]
			fields = fields[1:]

			args = append(args, field.Name, field.Version, field.Value)
			size += len(field.Value)
		}

		if err := h.Client.Eval(ctx, writeFields, []string{h.key(hash)}, args...).Err(); err != nil {
			return err
		}
	}

	return nil
}

// Digest returns a checksum of a hash, by which a node can tell whether its own copy differs without reading all
// fields. It is the sum of the random numbers in the versions of all fields, or 0 if there is no such hash.
func (h Hashes) Digest(ctx context.Context, hash string) (uint32, error) {
	key := h.key(hash)

	var text string
	err := h.Client.readOrRepair(ctx, key, scanPage{}, func() (err error) {
		text, err = h.Client.HGet(ctx, key, "").Result()
		return err
	})
	if errors.Is(err, redis.Nil) || redis.HasErrorPrefix(err, "WRONGTYPE") {
		return 0, nil
	}

	digest, _ := strconv.ParseUint(text, 10, 32)
	return uint32(digest), err
}

// Scan calls each for every field. A field may be visited twice.
//
// It does not know in advance how large the fields are. So it starts with small pages, and adapts their size to about
// batchBytes.
func (h Hashes) Scan(ctx context.Context, hash string, each func(Field)) error {
	const (
		firstPageFields = 4
		// maxTimeouts is how many timeouts in a row are retried. One slow reply among hundreds must not make a large
		// hash unreadable.
		maxTimeouts = 3
	)

	key := h.key(hash)
	var cursor uint64
	pageFields := firstPageFields
	timeouts := 0

	for {
		var pairs []string
		var next uint64
		err := h.Client.readOrRepair(ctx, key, scanPage{cursor: cursor, fields: pageFields}, func() (err error) {
			pairs, next, err = h.Client.HScan(ctx, key, cursor, "", int64(pageFields)).Result()
			return err
		})
		switch {
		case redis.HasErrorPrefix(err, "WRONGTYPE"):
			return nil // treat the key as an empty hash; the next Write replaces it
		case os.IsTimeout(err) && ctx.Err() == nil && timeouts < maxTimeouts:
			pageFields = max(pageFields/4, 1)
			timeouts++
			continue
		case err != nil:
			return err
		}

		pageBytes := 1 // never 0, because it is a divisor
		for ; len(pairs) >= 2; pairs = pairs[2:] {
			name := pairs[0]
			text := pairs[1]
			if name == "" {
				continue // this field holds the digest
			}

			versionEnd := min(len(text), versionLength)
			each(Field{Name: name, Version: text[:versionEnd], Value: []byte(text[versionEnd:])})
			pageBytes += len(text)
		}

		if next == 0 {
			return nil
		}
		cursor = next
		timeouts = 0

		// Aim for batchBytes, but at most double the number of fields.
		fitting := pageFields * batchBytes / pageBytes
		pageFields = max(min(fitting, 2*pageFields, 2*batchFields), 1)
	}
}

// Owners returns the names that [Hashes.SetOwners] has stored. The result is empty if there are none.
func (h Hashes) Owners(ctx context.Context) ([]string, error) {
	text, err := Values(h).Get(ctx, ownersName)
	return strings.Fields(string(text)), err
}

// SetOwners stores the names of the current and former writers of the hashes. The names must not contain spaces.
func (h Hashes) SetOwners(ctx context.Context, owners []string) error {
	return Values(h).Put(ctx, ownersName, []byte(strings.Join(owners, " ")))
}

// OwnersKey returns the Redis key that holds the owners.
func (h Hashes) OwnersKey() string { return Values(h).valueKey(ownersName) }

// Now returns the time on the Redis clock.
func (h Hashes) Now(ctx context.Context) (time.Time, error) { return h.Client.Time(ctx).Result() }

func (h Hashes) key(hash string) string { return h.Client.Prefix + "map:" + hash }
