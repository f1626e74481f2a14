-- How Redis accounts for leases: tokens that nodes take before they need them. This text begins the script.
--
-- Leased tokens of a rate are charged at once, but a node may use them when the bucket is full again. So each call
-- finds at least as many tokens missing as are leased. Redis only knows their sum, for this period and the one before.
--
-- Leased tokens of a quota are simply charged, and the node refunds what it has not used.
local max, min, floor, ceil, second = math.max, math.min, math.floor, math.ceil, 1000000000
local time, epoch = redis.call("TIME"), 1483228800 -- 1 January 2017, as in redis_rate
local unix_micros = time[1] * 1000000 + time[2]
local now = unix_micros / 1000000 - epoch
local lease_seconds = 20 -- a lease counts until the end of the next period of this length, so longer than it is used
local period = floor(now / lease_seconds)

-- Returns a stored number, or nil if this script cannot have written it. Otherwise, a value that somebody else has
-- stored could make every call fail, or turn off a limit forever.
local function parse(value, highest)
  local number = tonumber(value or "")
  if number and number >= 0 and number <= highest then -- "nan" is neither
    return number
  end
end

-- Reads the arguments that describe the lease of the calling node.
local function read_lease(lease)
  return {
    renewed_in = floor((lease.RenewedAt / 1000000 - epoch) / lease_seconds), -- period of the last renewal
    leased = lease.Leased / second, -- what the lease had then
    unused = lease.Unused / second, -- what is left of it
    missing = lease.Missing / second, -- what is left, or was used and is not refilled yet
    extra = lease.Extra, -- tokens to lease if the bucket can spare them
  }
end

-- Counts the nodes that use a rate, in rounds of one idle timeout. l.nodes have renewed a lease in this round, and
-- l.recent_nodes in this one or the one before. last and renewed_in are the periods of the record and of the caller.
local function count_nodes(b, l, last, renewed_in)
  local function rounds_since(earlier)
    return floor(period * lease_seconds / b.idle_timeout) - floor(earlier * lease_seconds / b.idle_timeout)
  end
  if rounds_since(last) > 0 then
    l.nodes, l.recent_nodes = 0, rounds_since(last) == 1 and l.nodes or 0
  end
  if rounds_since(renewed_in) ~= 0 then
    l.nodes = l.nodes + 1
  end
  l.recent_nodes = max(l.recent_nodes + (rounds_since(renewed_in) > 1 and 1 or 0), l.nodes)
end

-- Sets b.leases to the leases of all nodes, and returns the lowest TAT that they allow.
--
-- The record was written in the period `last`. It has the sums of the leases of that period (leased) and of the one
-- before (old_leased). Each sum counts as missing until the end of the following period, and is refilled from then on:
--
--   period       |  last - 1  |    last    |  last + 1  |  last + 2
--   old_leased   |========= counts ========|-- refills -->
--   leased                    |========= counts ========|-- refills -->
--                                          t1           t2
--
-- At t1, both sums are missing, so TAT >= t1 + leased + old_leased. At t2, leased still is, so TAT >= t2 + leased.
local function load_rate_leases(b, record)
  local l, tat = {nodes = 0, leased = 0, recent_nodes = 0, old_leased = 0, record = record}, 0
  local last, nodes, leased, recent_nodes, old_leased = string.match(record or "", "^(%d+) (%d+) (%d+) (%d+) (%d+)$")
  last, nodes, leased = parse(last, period), parse(nodes, 1e18), parse(leased, 1e18)
  recent_nodes, old_leased = parse(recent_nodes, 1e18), parse(old_leased, 1e18)
  if last and nodes and leased and recent_nodes and old_leased then
    l.nodes, l.recent_nodes = nodes, recent_nodes
    local most = 0.75 * b.burst_offset -- nodes never hold more, so the rest are leases whose reply was lost
    leased = min(leased / second, most)
    old_leased = min(old_leased / second, most - leased)
    if last == period then
      l.leased, l.old_leased = leased, old_leased
    elseif last == period - 1 then -- between t1 and t2
      l.old_leased, tat = leased, period * lease_seconds + leased + old_leased
    else -- after t2: the higher of the two bounds, with t2 = t1 + lease_seconds
      local t1 = (last + 1) * lease_seconds
      tat = t1 + leased + max(old_leased, lease_seconds)
    end
  end
  local own = b.lease or {leased = 0, unused = 0, missing = 0, renewed_in = period}
  count_nodes(b, l, last or period, own.renewed_in)
  if own.renewed_in == period then
    l.leased = max(l.leased - own.leased, 0)
  elseif own.renewed_in == period - 1 then
    l.old_leased = max(l.old_leased - own.leased, 0)
  end
  tat = max(tat, now + l.leased + l.old_leased + own.missing)
  b.leases, l.leased = l, l.leased + own.unused
  return tat
end

-- Returns how many tokens of a rate the node can lease. Half of the bucket stays, or three quarters if several nodes
-- use it. The node gets half of what is above, so that others get something too.
local function spare_tokens(b, left)
  if not (b.leases and b.lease) then
    return 0
  end
  local stays = b.leases.recent_nodes > 1 and 0.75 or 0.5
  return min(b.lease.extra, floor(((left - stays * b.burst_offset) / b.interval - b.need) / 2))
end

-- Notes what this call has leased.
local function store_lease(b, leased)
  local l = b.leases
  if l then
    l.leased = l.leased + leased
    local record = string.format("%d %d %d %d %d",
      period, l.nodes, floor(l.leased * second), l.recent_nodes, floor(l.old_leased * second))
    if record ~= l.record then -- often a node leases as many tokens as before
      redis.call("SET", b.lease_key, record, "EX", ceil(lease_seconds + b.idle_timeout + l.leased + l.old_leased))
    end
  end
end
