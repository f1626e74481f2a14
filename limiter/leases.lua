-- This file accounts for leases: tokens that nodes take before they need them. It comes between common.lua and
-- gcra.lua.
--
-- Leased tokens are charged at once, but a node may use them later, when the bucket is full again. To
-- keep a client from using a full burst plus the leases, each call raises the bucket's debt to at least the sum of all
-- leases. Redis does not track single leases. It divides time into periods, and keeps the sum of the leases for this
-- period and for the one before.
local nanos_per_second = 1000000000
local epoch = 1483228800 -- 1 January 2017, as in redis_rate
local now = unix_micros / micros_per_second - epoch

-- A lease counts until the end of the next period, which is longer than its node can use it.
local period_seconds = 20
local period = floor(now / period_seconds)

-- Parses a stored number. Returns nil unless it is from 0 to highest, as all values that this script writes are.
-- Without this check, a value that another program has stored could make every call fail, or turn off a limit forever.
local function parse(value, highest)
  local number = value and tonumber(value)
  if number and number >= 0 and number <= highest then -- "nan" fails both comparisons
    return number
  end
end

-- Converts the arguments that describe the lease of the calling node. They are leaseArgs in redis.go.
local function read_lease(args)
  local renewed_at = (args.RenewedAt or 0) / micros_per_second - epoch
  return {
    renewed_in = floor(renewed_at / period_seconds), -- the period of the last renewal
    leased = (args.Leased or 0) / nanos_per_second, -- the size of the lease after the last renewal
    unused = (args.Unused or 0) / nanos_per_second, -- what is left of the lease
    missing = (args.Missing or 0) / nanos_per_second, -- what is left, plus what was used but is not refilled yet
    extra = args.Extra or 0, -- the tokens to lease if the bucket can spare them
  }
end

-- Counts the nodes that use a rate, in rounds of one idle timeout. leases.nodes is the number of nodes that have
-- renewed a lease in this round. leases.recent_nodes also includes the round before.
--
-- written_in is the period in which the record was written, and renewed_in the period of the caller's last renewal.
local function count_nodes(leases, idle_timeout, written_in, renewed_in)
  local round = floor(period * period_seconds / idle_timeout)
  local rounds_since_write = round - floor(written_in * period_seconds / idle_timeout)
  local rounds_since_renewal = round - floor(renewed_in * period_seconds / idle_timeout)

  -- Start a new round if the record is from an earlier one.
  if rounds_since_write > 0 then
    leases.recent_nodes = rounds_since_write == 1 and leases.nodes or 0
    leases.nodes = 0
  end

  -- Count the caller, unless its last renewal is counted already.
  if rounds_since_renewal ~= 0 then
    leases.nodes = leases.nodes + 1
  end
  if rounds_since_renewal > 1 then
    leases.recent_nodes = leases.recent_nodes + 1
  end
  leases.recent_nodes = max(leases.recent_nodes, leases.nodes)
end

-- Sets bucket.leases to the leases of all nodes, and returns the lowest TAT that they allow.
--
-- The record has five numbers: "LAST NODES LEASED RECENT_NODES OLD_LEASED". It was written in the period `last`. It has
-- the sums of the leases from that period (leased) and from the one before (old_leased), in nanoseconds. Each sum
-- counts as missing until the end of the following period, and is refilled from then on:
--
--   period       |  last - 1  |    last    |  last + 1  |  last + 2
--   old_leased   |========= counts ========|-- refills -->
--   leased                    |========= counts ========|-- refills -->
--                                          t1           t2
--
-- At t1, both sums are missing, so TAT >= t1 + leased + old_leased. At t2, leased still is, so TAT >= t2 + leased.
local function load_leases(bucket, record)
  local leases = {nodes = 0, leased = 0, recent_nodes = 0, old_leased = 0, record = record}
  local tat = 0

  local highest = 1e18
  local last, nodes, leased, recent_nodes, old_leased = string.match(record or "", "^(%d+) (%d+) (%d+) (%d+) (%d+)$")
  last = parse(last, period)
  nodes = parse(nodes, highest)
  leased = parse(leased, highest)
  recent_nodes = parse(recent_nodes, highest)
  old_leased = parse(old_leased, highest)

  -- Bring a valid record forward to the current period.
  if last and nodes and leased and recent_nodes and old_leased then
    leases.nodes = nodes
    leases.recent_nodes = recent_nodes

    -- The nodes never hold more than this. A larger sum includes leases whose reply was lost, which no node can use.
    local max_leased = 0.75 * bucket.burst_offset
    leased = min(leased / nanos_per_second, max_leased)
    old_leased = min(old_leased / nanos_per_second, max_leased - leased)

    local t1 = (last + 1) * period_seconds
    if last == period then
      -- Before t1, both sums still count.
      leases.leased = leased
      leases.old_leased = old_leased
    elseif last == period - 1 then
      -- Between t1 and t2, only the newer sum does.
      leases.old_leased = leased
      tat = t1 + leased + old_leased
    else
      -- After t2, the higher of the two bounds applies, with t2 = t1 + period_seconds.
      tat = t1 + leased + max(old_leased, period_seconds)
    end
  end

  -- A call that renews no lease counts as an empty lease from this period, so it adds no node and no tokens.
  local own = bucket.lease or {leased = 0, unused = 0, missing = 0, renewed_in = period}
  count_nodes(leases, bucket.idle_timeout, last or period, own.renewed_in)

  -- Take the caller's previous lease out of its sum, because the caller has reported how much of it still counts.
  if own.renewed_in == period then
    leases.leased = max(leases.leased - own.leased, 0)
  elseif own.renewed_in == period - 1 then
    leases.old_leased = max(leases.old_leased - own.leased, 0)
  end
  tat = max(tat, now + leases.leased + leases.old_leased + own.missing)

  -- The caller's unused tokens are now a lease from the current period.
  leases.leased = leases.leased + own.unused

  bucket.leases = leases
  return tat
end

-- Returns how many tokens the node can lease, given what is left in the bucket.
--
-- Leases must leave half of the burst in the bucket, or three quarters if several nodes use it. The node gets half of
-- what is above that, so that the other nodes get something too.
local function spare_tokens(bucket, left)
  if not (bucket.leases and bucket.lease) then
    return 0
  end

  local part_that_stays = bucket.leases.recent_nodes > 1 and 0.75 or 0.5
  local spare = (left - part_that_stays * bucket.burst_offset) / bucket.interval - bucket.need
  return min(bucket.lease.extra, floor(spare / 2))
end

-- Adds what this call has leased to the record, and stores it.
local function store_lease(bucket, newly_leased)
  local leases = bucket.leases
  if not leases then
    return
  end

  leases.leased = leases.leased + newly_leased
  local record = string.format("%d %d %d %d %d",
    period,
    leases.nodes,
    floor(leases.leased * nanos_per_second),
    leases.recent_nodes,
    floor(leases.old_leased * nanos_per_second))

  -- The record is often unchanged, because a node leases as many tokens as before.
  if record ~= leases.record then
    local ttl = ceil(period_seconds + bucket.idle_timeout + leases.leased + leases.old_leased)
    redis.call("SET", bucket.lease_key, record, "EX", integer(ttl))
  end
end
