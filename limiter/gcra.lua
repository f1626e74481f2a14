-- GCRA for all buckets of one request: it takes the tokens from all of them, or from none. The functions of leases.lua
-- and receipts.lua come before this text. Package limiter explains the terms.
--
-- A bucket is stored as redis_rate does it: as its theoretical arrival time (TAT), in seconds since 2017. A missing key
-- is a full bucket. Refunds are a second number that counts against the first. Both only grow, so after Redis has lost
-- data, the highest ones that any node has seen are right. Time does not refill a quota, so its clock always shows 0.
--
-- Returns the Unix time in microseconds, and four numbers for each bucket: the tokens taken, or why none were taken;
-- the time until the bucket is full and the refunds, in microseconds; and how many nodes have recently renewed a lease.
local too_few, too_few_in_another = 0, -1
local tolerance = 0.000001 -- stored times are rounded to 60 ns, so a bucket of ten would sometimes have nine tokens
local max_refunded = 1000000000 -- seconds; larger values lose precision and overflow Go's integers

-- Reads the keys of a bucket and its argument, which is scriptArgs of redis.go as JSON. From here on, times are in
-- seconds. Amounts are debts (the time in which they are refilled), unless they are called tokens.
local function read_bucket(i)
  local args = cjson.decode(ARGV[i])
  local limit, request, known = args.Limit, args.Request, args.Known
  return {
    key = KEYS[3 * i - 2], refunded_key = KEYS[3 * i - 1], lease_key = KEYS[3 * i],

    interval = limit.Interval / second, -- emission interval: the debt of one token
    burst_offset = limit.BurstOffset / second, -- the debt of an empty bucket
    max_offset = limit.MaxOffset / second, -- the debt of the deepest overdraft
    idle_timeout = limit.IdleTimeout / second, -- how long a node counts as using the bucket after its last renewal
    quota_ttl = floor(limit.QuotaTTL / second), -- how long a quota is kept; 0: this is a rate
    is_shadow = limit.IsShadow, -- too few tokens do not reject the request

    need = request.Need, -- tokens that the request needs
    want = request.Want, -- tokens to take if available
    max_delay = request.MaxDelay / second, -- how long the request can be queued

    known_offset = known.Offset / second, -- the debt of the bucket, as far as the node knows
    known_refunded = known.Refunded / second, -- the refunds, as far as the node knows
    unsynced = known.Unsynced / second, -- what the node has admitted without Redis; negative for a refund
    position = known.Position, -- queue position of the refunded request

    lease = args.Lease and read_lease(args.Lease), -- nil: the node does not renew its lease
    receipt = args.Receipt, -- nil: this is a rate
    taken = too_few,
  }
end

-- Merges what Redis has stored with what the node knows and has not reported yet.
local function load(b)
  local stored = redis.call("MGET", b.key, b.refunded_key, b.lease_key) -- unlike GET, it accepts keys of any type
  b.stored_tat, b.stored_refunded = parse(stored[1], math.huge), parse(stored[2], max_refunded) or 0
  b.clock, b.refunded = b.quota_ttl > 0 and 0 or now, max(b.stored_refunded, b.known_refunded)
  local full = b.clock + b.refunded -- the TAT of a full bucket
  b.tat = max(b.stored_tat or 0, b.clock + b.known_offset + b.known_refunded, full)

  local rolled_back = 0
  if b.receipt then
    rolled_back = roll_back(b)
  elseif stored[3] or b.lease then
    b.tat = max(b.tat, load_rate_leases(b, stored[3]) + b.refunded)
  end

  local charge = max(b.unsynced - rolled_back, 0)
  b.tat = min(b.tat + charge, full + b.max_offset) -- a limit can be lowered, and a clock be set back
  local refund = min(max(rolled_back - b.unsynced, 0), b.tat - full)
  b.refunded = b.refunded + refund
  b.synced = charge - refund + rolled_back -- unsynced, unless that would have refunded more than was used

  if refund > 0 and b.tat - full > b.burst_offset + tolerance then
    -- Requests are queued, and the ones behind the refunded one move up. Without permission to publish,
    -- they wait longer.
    local message = string.format("%s %.0f %.0f ", b.position, refund * 1000000, floor(b.refunded * 1000000))
    redis.pcall("PUBLISH", string.match(b.key, "^[^{]*") .. "refunds", message .. b.key)
  end
end

-- Charges the tokens taken, and returns the time until the bucket is full.
local function store(b)
  -- The receipt comes first. If an ACL forbids it, the script ends here, and the node will send the charge again.
  if b.receipt then
    store_receipt(b, b.synced + max(b.taken, 0) * b.interval)
  end

  b.tat = b.tat + max(b.taken, 0) * b.interval
  local offset = b.tat - b.refunded - b.clock
  if (offset > 0 or b.refunded > 0) and (b.tat ~= b.stored_tat or b.refunded ~= b.stored_refunded) then
    local ttl = b.quota_ttl > 0 and b.quota_ttl or max(ceil(b.tat - now), 1) -- Redis rejects 0
    redis.call("SET", b.key, string.format("%.17g", b.tat), "EX", ttl)
    if b.refunded > 0 then
      redis.call("SET", b.refunded_key, string.format("%.17g", b.refunded), "EX", ttl)
    end
  end
  store_lease(b, max(b.taken - b.need, 0) * b.interval)
  return offset
end

local buckets = {}
for i = 1, #KEYS / 3 do
  buckets[i] = read_bucket(i)
  if buckets[i].receipt and is_rolled_back(buckets[i]) then
    return {} -- nobody waits for the reply
  end
end

local rejected = false
for _, b in ipairs(buckets) do
  load(b)
  local left = b.burst_offset - (b.tat - b.refunded - b.clock) + tolerance
  if b.need * b.interval <= left + b.max_delay then -- a queued request overdraws the bucket
    b.taken = max(b.need, min(b.want, floor(left / b.interval)), b.need + spare_tokens(b, left))
  elseif b.need > 0 and not b.is_shadow then
    rejected = true
  end
end

local result = {unix_micros, 0, 0, 0, 0}
for i, b in ipairs(buckets) do
  if b.taken > 0 and rejected then
    b.taken = too_few_in_another
  end
  result[4 * i - 2] = b.taken
  result[4 * i - 1] = max(ceil(store(b) * 1000000 - 0.5), 0)
  result[4 * i] = floor(b.refunded * 1000000)
  result[4 * i + 1] = b.leases and b.leases.recent_nodes or 0
end
return result
