package redisclient

import (
	"context"
	"errors"
)

// maxStoredBytes is more than any value or field that nodes store. The largest is a replicated entry of 3 MiB.
const maxStoredBytes = 4 << 20

// scanPage is the part of a hash that one HSCAN reads. The zero value is none.
type scanPage struct {
	cursor uint64
	fields int
}

// deleteOversized is a Lua script that deletes what is larger than ARGV[1] bytes in a key: its string, or the digest of
// its hash, or fields on the page with the cursor ARGV[2] and ARGV[3] fields. It ignores keys of the wrong type.
const deleteOversized = `
local function isOversized(text)
  return type(text) == "string" and #text > tonumber(ARGV[1])
end

if isOversized(redis.pcall("GET", KEYS[1])) then
  redis.call("DEL", KEYS[1])
end
if isOversized(redis.pcall("HGET", KEYS[1], "")) then
  redis.call("HDEL", KEYS[1], "")
end

if ARGV[3] ~= "0" then
  local fields = redis.pcall("HSCAN", KEYS[1], ARGV[2], "COUNT", ARGV[3])[2] or {}
  for i = 1, #fields, 2 do
    if isOversized(fields[i]) or isOversized(fields[i + 1]) then
      redis.call("HDEL", KEYS[1], fields[i])
    end
  end
end
return 0`

// readOrRepair calls read, which reads a key or a page of its hash. If the previous read of that key has timed out or
// was too large, it first deletes oversized data there.
//
// Somebody else may have stored 100 MiB in the key. Every read then times out while Redis copies them, so no node would
// ever learn that it must overwrite the key. A script runs to its end even if its reply is late. It is sent with the
// next read and not at once, because Redis is still busy, and because an outage would take two timeouts for each read.
func (c *Client) readOrRepair(ctx context.Context, key string, page scanPage, read func() error) error {
	if stored, hasFailed := c.unreadable.Load(key); hasFailed {
		failed := stored.(scanPage)
		err := c.Eval(ctx, deleteOversized, []string{key}, maxStoredBytes, failed.cursor, failed.fields).Err()
		if IsTimeout(err) {
			return err
		}

		// After any other error, the read may still work, or else it reports the cause.
		c.unreadable.Delete(key)
	}

	err := read()
	if IsTimeout(err) || errors.Is(err, errReplyTooLarge) {
		c.unreadable.Store(key, page)
	}
	return err
}
