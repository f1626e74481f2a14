-- Adds a count from a node's state file to the count in Redis, see carry.go. quota.lua describes the value, and
-- common.lua and history.lua come before this file.
--
-- KEYS[1] is the count, and KEYS[3] is its history. KEYS[2] has how many tokens this state file has added to it, so a
-- repeated call adds nothing. The argument is carryArgs, as JSON.
local args = cjson.decode(ARGV[1])

local stored = redis.call("MGET", KEYS[1], KEYS[2])
local tokens = args.Tokens - (tonumber(stored[2] or "") or 0)
if tokens <= 0 then
  return {}
end

-- Terms that Redis has are those of a later request.
local taken, refunded, terms = string.match(stored[1] or "", "^(%d+) (%d+)(.*)$")
if not terms or terms == "" then
  terms = args.Terms
end

local count = integer(tonumber(taken or 0) + tokens) .. " " .. (refunded or "0") .. terms
if args.IsForever then
  redis.call("SET", KEYS[1], count)
else
  redis.call("SET", KEYS[1], count, "EX", args.TTL)
end
redis.call("SET", KEYS[2], integer(args.Tokens), "EX", args.TTL)

-- If a part of the count was added before, nobody knows which rows the rest belongs to.
local history = args.Rows and not stored[2] and open_history(KEYS[3])
if history then
  for row, used in pairs(args.Rows) do
    add_to_row(history, row, used)
  end
  store_history(history, args.HistoryTTL)
end
return {}
