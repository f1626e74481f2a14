-- Adds a count from a node's state file to the count in Redis, see carry.go. quota.lua describes the value.
--
-- KEYS[1] is the count. KEYS[2] has how many tokens this state file has added to it, so a repeated call adds nothing.
-- The arguments are the tokens, the terms as " AT QUOTA CLAIMED PLAN", the seconds for which both keys are kept, and 1
-- if the count is kept forever instead.
local stored = redis.call("MGET", KEYS[1], KEYS[2])
local tokens = tonumber(ARGV[1]) - (tonumber(stored[2] or "") or 0)
if tokens <= 0 then
  return {}
end

-- Terms that Redis has are those of a later request.
local taken, refunded, terms = string.match(stored[1] or "", "^(%d+) (%d+)(.*)$")
if not terms or terms == "" then
  terms = ARGV[2]
end

local count = string.format("%.0f %s", tonumber(taken or 0) + tokens, refunded or "0") .. terms
if ARGV[4] == "1" then
  redis.call("SET", KEYS[1], count)
else
  redis.call("SET", KEYS[1], count, "EX", ARGV[3])
end
redis.call("SET", KEYS[2], ARGV[1], "EX", ARGV[3])
return {}
