-- Takes the tokens of one request from its buckets: from all of them, or from none if one has too few.
--
-- A bucket is stored as redis_rate does it: as the time when it will be full, in seconds since 1 January 2017. A missing key
-- is a full bucket. The tokens of a quota do not come back with time, so its clock always shows 0. Tokens that were returned
-- are a second number. Both numbers only grow. So if Redis has lost its data, the highest ones that a node has seen are right.
--
-- The bucket of a concurrency limit is a set of the requests in progress. Nodes renew them until they end. Its second key is the line: the
-- requests that wait for a slot, in the order of their arrival. The third one has the nodes of these requests. Each call lets those start
-- for which there are slots, and tells their nodes.
--
-- Nodes lease tokens, which they use later without a call. Leased tokens are charged at once, but a node may use them when the bucket
-- is full again. So each call finds at least as many tokens missing as are leased. Redis only knows their sum, not who has them. When
-- a node renews its lease, it says how many tokens it had, and keeps those that are left.
--
-- A request can wait for its turn. It takes its tokens when it arrives, also if they are only refilled later. So the bucket is more than
-- empty, and the excess is the time until the request starts. If a request leaves the line, it returns its tokens, and a message lets all
-- nodes move up those behind it.
--
-- KEYS has three keys for each bucket: for the tokens taken, for those returned, and for the leases. ARGV has 17 values. Times are
-- in nanoseconds.
--   1. time in which one token is refilled
--   2. time in which an empty bucket is refilled
--   3. the same for the lowest level that a bucket can have
--   4. tokens that the request needs; 0: none
--   5. tokens to take if the bucket has so many
--   6. debt: time in which the tokens are refilled that were used without Redis; negative to return tokens
--   7. time until the bucket is full, as far as the node knows
--   8. tokens returned, as far as the node knows, as a time
--   9. quota: seconds for which to keep the bucket; otherwise 0
--   10. concurrency limit: name of the request; otherwise empty
--   11. how long a request can wait for these tokens; -1: it is not rejected without them. Concurrency limit: places in the line, as a time
--   12. when the node has last renewed its lease, as this script has returned it; 0: never; -1: it does not renew it now
--   13. tokens that the lease had then, as a time
--   14. those that are left, as a time
--   15. those that are left, or were used and are not refilled yet, as a time
--   16. tokens to lease if half of the bucket stays, besides those that the request needs
--   17. place in the line of the request that returns its tokens; otherwise 0
--
-- Returns the Unix time in microseconds, and four numbers for each bucket: the tokens taken, or why none were taken; in microseconds
-- the time until the bucket is full, and the tokens returned; and how many nodes have lately renewed a lease.
local too_few, too_few_in_another = 0, -1
local time = redis.call("TIME")
local unix_micros = time[1] * 1000000 + time[2]
local now = unix_micros / 1000000 - 1483228800
local arguments, second = 17, 1000000000
local max, min, floor, ceil = math.max, math.min, math.floor, math.ceil
local unpack = unpack or table.unpack -- since Lua 5.2

-- Stored times are rounded to 60 ns. Without this tolerance, a bucket of ten would sometimes have nine tokens.
local tolerance = 0.000001

-- After this time without a renewal, a request has ended.
local slot_seconds = 15

-- Nodes with requests in a line, or in its slots, call at least every second. After this time without a call, a node was killed.
local node_seconds = 3

-- No request waits for longer.
local longest_wait_micros = 600000000

-- Nodes use a lease for 20 seconds. It counts until the end of the next period of 20 seconds, so always longer.
local lease_seconds = 20
local period = floor(now / lease_seconds)

-- With more seconds, the times would not be exact enough, and they would not fit into the numbers of the nodes.
local most_returned = 1000000000

-- Returns a stored number, or nil if this script cannot have written it. Otherwise, a value that somebody else has stored could
-- make every call fail, or turn off a limit for ever.
local function read(value, highest)
  local number = tonumber(value or "")
  if number and number >= 0 and number <= highest then -- "nan" is neither
    return number
  end
end

-- Returns the leases of a bucket in this period, and in the one before: how many nodes have renewed theirs, and the time in which
-- the leased tokens are refilled. Also returns when the bucket is full after leases that have ended.
--
-- Nodes never hold more than three quarters of a bucket. If the reply to a call was lost, a lease is counted that no node has. Many
-- of them must not make the bucket seem to be empty.
local function read_leases(record, fill_time)
  local last, nodes, leased, old_nodes, old_leased = string.match(record or "", "^(%d+) (%d+) (%d+) (%d+) (%d+)$")
  last, nodes, leased = read(last, period), read(nodes, 1e18), read(leased, 1e18)
  old_nodes, old_leased = read(old_nodes, 1e18), read(old_leased, 1e18)
  if not (last and nodes and leased and old_nodes and old_leased) then
    return {nodes = 0, leased = 0, old_nodes = 0, old_leased = 0}, 0
  end
  local most = 0.75 * fill_time
  leased = min(leased / second, most)
  old_leased = min(old_leased / second, most - leased)
  if last == period then
    return {nodes = nodes, leased = leased, old_nodes = old_nodes, old_leased = old_leased}, 0
  end
  local full_at = (last + 1) * lease_seconds + leased + old_leased
  if last == period - 1 then
    return {nodes = 0, leased = 0, old_nodes = nodes, old_leased = leased}, full_at
  end
  return {nodes = 0, leased = 0, old_nodes = 0, old_leased = 0}, max(full_at, (last + 2) * lease_seconds + leased)
end

-- Deletes the members of a sorted set whose time is over.
local function delete_expired(key, time)
  if type(redis.pcall("ZREMRANGEBYSCORE", key, "-inf", time)) == "table" then -- an error: this is no set
    redis.call("DEL", key)
  end
end

-- Tells all nodes that something has changed for those that wait.
local function publish(b, message)
  redis.pcall("PUBLISH", string.match(b.key, "^[^{]*") .. "line", message .. " " .. b.key) -- without the right to do so, others only wait longer
end

-- Lets requests in the line start while there are slots, and returns how many are in progress. Their nodes must renew them soon.
local function start_next(b, in_progress)
  while (in_progress + 1) * b.interval <= b.fill_time + tolerance do
    local name = redis.call("ZPOPMIN", b.line_key)[1]
    if not name then
      break
    end
    local node = string.match(name, "^[^:]*")
    if tonumber(redis.call("ZSCORE", b.nodes_key, node) or 0) > now then
      in_progress = in_progress + redis.call("ZADD", b.key, "NX", now + node_seconds, name) -- its node may have let it start alone
      redis.call("EXPIRE", b.key, slot_seconds)
      publish(b, "start " .. name)
    end
  end
  return in_progress
end

-- Returns how many requests are before this one.
local function count_before(b)
  delete_expired(b.key, now)
  -- No node writes a later time. Such requests would never end.
  local in_progress = redis.call("ZCOUNT", b.key, now, now + 2 * slot_seconds)
  if not b.has_line then
    return in_progress
  end
  delete_expired(b.line_key, unix_micros - longest_wait_micros)
  delete_expired(b.nodes_key, now)
  in_progress = start_next(b, in_progress)
  if redis.call("ZSCORE", b.key, b.slot) then
    return in_progress - 1
  end
  return in_progress + (redis.call("ZRANK", b.line_key, b.slot) or redis.call("ZCARD", b.line_key))
end

-- Lets a request begin, or wait for a slot.
local function add_request(b, waits)
  if waits then
    redis.call("ZADD", b.line_key, "NX", unix_micros, b.slot)
    redis.call("EXPIRE", b.line_key, slot_seconds)
    redis.call("ZADD", b.nodes_key, now + node_seconds, string.match(b.slot, "^[^:]*"))
    redis.call("EXPIRE", b.nodes_key, slot_seconds)
  else
    redis.call("ZADD", b.key, now + (b.has_line and node_seconds or slot_seconds), b.slot)
    redis.call("EXPIRE", b.key, slot_seconds)
  end
end

local buckets, rejected = {}, false
for i = 1, #KEYS / 3 do
  local at = arguments * (i - 1)
  local interval, fill_time, longest_fill_time, need, want, debt, refill_time, known_returned, keep, slot, wait,
    renewed_at, leased, unused, missing, extra, place = unpack(ARGV, at + 1, at + arguments)
  interval, fill_time, debt, known_returned = interval / second, fill_time / second, debt / second, known_returned / second
  local b = {
    key = KEYS[3 * i - 2], returned_key = KEYS[3 * i - 1], leases_key = KEYS[3 * i], interval = interval, need = tonumber(need),
    keep = tonumber(keep), slot = slot, clock = 0, taken = too_few, returned = 0,
  }
  if b.slot ~= "" then
    b.line_key, b.nodes_key, b.fill_time = b.returned_key, b.leases_key, fill_time
    b.has_line = tonumber(wait) > 0
    b.charged = count_before(b) * interval
  else
    if b.keep == 0 then
      b.clock = now
    end
    local stored = redis.call("MGET", b.key, b.returned_key, b.leases_key) -- unlike GET, it does not fail if a key is no string
    b.stored, b.stored_returned = read(stored[1], math.huge), read(stored[2], most_returned) or 0
    b.returned = max(b.stored_returned, known_returned)
    local empty = b.clock + b.returned
    b.charged = max(b.stored or 0, b.clock + refill_time / second + known_returned, empty)
    if b.keep == 0 and (stored[3] or renewed_at ~= "-1") then
      local l, full_at = read_leases(stored[3], fill_time)
      if renewed_at ~= "-1" then
        local renewed_in = floor((renewed_at / 1000000 - 1483228800) / lease_seconds)
        if renewed_in == period then
          l.leased = max(l.leased - leased / second, 0)
        else
          l.nodes = l.nodes + 1
        end
        if renewed_in == period - 1 then
          l.old_leased = max(l.old_leased - leased / second, 0)
        end
      end
      b.charged = max(b.charged, full_at + b.returned, empty + l.leased + l.old_leased + missing / second)
      l.leased = l.leased + unused / second
      b.leases, b.stored_leases = l, stored[3]
    end
    -- The bound is for a limit that was lowered, and for a clock that was set back.
    b.charged = min(b.charged + max(debt, 0), empty + longest_fill_time / second)
    local given = min(max(-debt, 0), b.charged - empty)
    b.returned = b.returned + given
    if given > 0 and b.charged - empty > fill_time + tolerance then
      publish(b, string.format("%s %.0f %.0f", place, given * 1000000, floor(b.returned * 1000000)))
    end
  end
  local left = fill_time - (b.charged - b.returned - b.clock) + tolerance
  if b.need * interval <= left + max(wait / second, 0) then
    b.taken = max(b.need, min(tonumber(want), floor(left / interval)))
    if b.leases then
      -- If several nodes use the bucket, three quarters of it stay. Others get something of what is above, too.
      local stays = max(b.leases.nodes, b.leases.old_nodes) > 1 and 0.75 or 0.5
      b.taken = max(b.taken, b.need + min(tonumber(extra), floor(((left - stays * fill_time) / interval - b.need) / 2)))
    end
  elseif b.need > 0 and wait ~= "-1" then
    rejected = true
  end
  buckets[i] = b
end

local result = {unix_micros, 0, 0, 0, 0}
for i, b in ipairs(buckets) do
  if b.taken > 0 and rejected then
    b.taken = too_few_in_another
  end
  b.charged = b.charged + max(b.taken, 0) * b.interval
  local used = b.charged - b.returned - b.clock
  if b.slot ~= "" then
    if b.taken > 0 then
      add_request(b, used > b.fill_time + tolerance)
    end
  elseif (used > 0 or b.returned > 0) and (b.charged ~= b.stored or b.returned ~= b.stored_returned) then
    local seconds = b.keep > 0 and b.keep or max(ceil(b.charged - now), 1) -- Redis rejects 0
    redis.call("SET", b.key, string.format("%.17g", b.charged), "EX", seconds)
    if b.returned > 0 then
      redis.call("SET", b.returned_key, string.format("%.17g", b.returned), "EX", seconds)
    end
  end
  local l = b.leases
  if l then
    l.leased = l.leased + max(b.taken - b.need, 0) * b.interval
    local record = string.format("%d %d %d %d %d", period, l.nodes, floor(l.leased * second), l.old_nodes, floor(l.old_leased * second))
    if record ~= b.stored_leases then -- often a node leases as many tokens as before
      redis.call("SET", b.leases_key, record, "EX", ceil(2 * lease_seconds + l.leased + l.old_leased))
    end
  end
  result[4 * i - 2] = b.taken
  result[4 * i - 1] = max(ceil(used * 1000000 - 0.5), 0)
  result[4 * i] = floor(b.returned * 1000000)
  result[4 * i + 1] = l and max(l.nodes, l.old_nodes) or 0
end
return result
