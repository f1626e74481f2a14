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
	// One command carries at most this many fields and about this many bytes, so that it does not delay rate limits.
	batchFields, batchBytes = 200, 128 << 10
	ownersName              = "owner"
)

// Hashes are Redis hashes in which each field has a version, and the higher version wins.
type Hashes struct{ Client *Client }

// Field is a field of a hash.
type Field struct {
	Name string // not empty
	// Version has 28 digits. The last 10 are a random number below 2^32.
	Version string
	Value   []byte
}

// writeFields keeps the higher version of each field, and in the field "" the sum of their random numbers modulo 2^32.
// ARGV has the lifetime of the hash in seconds, and then the name, the version and the value of each field.
const writeFields = `
local digest = redis.pcall("HGET", KEYS[1], "")
if type(digest) == "table" then
  if not string.find(digest.err, "WRONGTYPE") then return digest end
  redis.call("DEL", KEYS[1])
  digest = 0
end
digest = tonumber(digest or 0) or 0
local function nonce(version) return tonumber(string.sub(version, 19)) or 0 end
for i = 2, #ARGV, 3 do
  local name, version, value = ARGV[i], ARGV[i + 1], ARGV[i + 2]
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

// Write stores fields unless the hash has them with higher versions. A field without a value deletes
// exactly its version.
func (h Hashes) Write(ctx context.Context, hash string, fields []Field) error {
	for len(fields) > 0 {
		args := []any{int(valueTime.Seconds())}
		for size := 0; len(fields) > 0 && size < batchBytes && len(args) < 3*batchFields; fields = fields[1:] {
			args, size = append(args, fields[0].Name, fields[0].Version, fields[0].Value), size+len(fields[0].Value)
		}
		if err := h.Client.Eval(ctx, writeFields, []string{h.key(hash)}, args...).Err(); err != nil {
			return err
		}
	}
	return nil
}

// Digest returns the sum of the random numbers in the versions of all fields. It is 0 if there is no such hash.
func (h Hashes) Digest(ctx context.Context, hash string) (uint32, error) {
	text, err := h.Client.HGet(ctx, h.key(hash), "").Result()
	if errors.Is(err, redis.Nil) || redis.HasErrorPrefix(err, "WRONGTYPE") {
		return 0, nil
	}
	digest, _ := strconv.ParseUint(text, 10, 32)
	return uint32(digest), err
}

// Scan calls each for every field. A field may be visited twice.
func (h Hashes) Scan(ctx context.Context, hash string, each func(Field)) error {
	const maxTimeouts = 3 // in a row; one slow reply among hundreds must not make a large hash unreadable
	for cursor, count, timeouts := uint64(0), 4, 0; ; {
		pairs, next, err := h.Client.HScan(ctx, h.key(hash), cursor, "", int64(count)).Result()
		switch {
		case redis.HasErrorPrefix(err, "WRONGTYPE"):
			return nil // Write replaces it
		case os.IsTimeout(err) && ctx.Err() == nil && timeouts < maxTimeouts:
			count = max(count/4, 1)
			timeouts = timeouts + 1
			continue
		case err != nil:
			return err
		}
		size := 1
		for ; len(pairs) >= 2; pairs = pairs[2:] {
			if name, text := pairs[0], pairs[1]; name != "" {
				end := min(len(text), versionLength)
				each(Field{Name: name, Version: text[:end], Value: []byte(text[end:])})
				size += len(text)
			}
		}
		if next == 0 {
			return nil
		}
		cursor, timeouts, count = next, 0, max(min(count*batchBytes/size, 2*count, 2*batchFields), 1)
	}
}

// Owners returns what SetOwners has stored, or nothing.
func (h Hashes) Owners(ctx context.Context) ([]string, error) {
	text, err := Values(h).Get(ctx, ownersName)
	return strings.Fields(string(text)), err
}

// SetOwners records who writes the hashes, and who did before. The names must not contain spaces.
func (h Hashes) SetOwners(ctx context.Context, owners []string) error {
	return Values(h).Put(ctx, ownersName, []byte(strings.Join(owners, " ")))
}

// OwnersKey returns the Redis key that has the owners.
func (h Hashes) OwnersKey() string { return Values(h).valueKey(ownersName) }

// Now returns the time of Redis.
func (h Hashes) Now(ctx context.Context) (time.Time, error) { return h.Client.Time(ctx).Result() }

func (h Hashes) key(hash string) string { return h.Client.Prefix + "map:" + hash }
