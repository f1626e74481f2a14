-- GCRA for all buckets of one request: the script takes the tokens from all of them, or from none. leases.lua and
-- receipts.lua come before this file. The comment of package limiter explains the terms.
--
-- A bucket is stored as in redis_rate: as its theoretical arrival time (TAT), in seconds since 2017. A missing key is a
-- full bucket. Refunds do not lower the stored TAT. They are summed up in a second key, the refund counter, which is
-- subtracted from it. So both numbers only grow, and after a data loss, the highest values that any node has seen can
-- restore them. Time does not refill a quota, so its clock always shows 0.
--
-- Each bucket has one argument and three keys, or four if the argument has terms. The script returns the Unix time in
-- microseconds, followed by four numbers for each bucket:
--
--   1. the tokens taken or, if none were, too_few or too_few_in_another
--   2. the time until the bucket is full, in microseconds
--   3. the refund counter, in microseconds
--   4. how many nodes have recently renewed a lease
local too_few = 0
local too_few_in_another = -1

local tolerance = 0.000001 -- stored times are rounded to 60 ns, so a bucket of ten would sometimes have nine tokens
local max_refunded = 1000000000 -- in seconds; larger values lose precision and overflow Go's integers

-- Reads the argument of bucket i, and its keys from first_key on. The argument is scriptArgs in redis.go, as JSON. It
-- omits most values that are zero.
--
-- From here on, times are in seconds. Amounts are debts (the time it takes to refill them), unless they are called
-- tokens.
local function read_bucket(i, first_key)
  local args = cjson.decode(ARGV[i])
  local limit = args.Limit
  local request = args.Request
  local known = args.Known or {}

  return {
    key = KEYS[first_key],
    refunded_key = KEYS[first_key + 1],
    lease_key = KEYS[first_key + 2], -- holds the leases of a rate, or the receipts of a quota

    interval = limit.Interval / nanos_per_second, -- the emission interval: the debt of one token
    burst_offset = limit.BurstOffset / nanos_per_second, -- the debt of an empty bucket
    max_offset = limit.MaxOffset / nanos_per_second, -- the debt of the deepest overdraft
    idle_timeout = limit.IdleTimeout / nanos_per_second, -- how long after its last renewal a node is still counted
    quota_ttl = floor((limit.QuotaTTL or 0) / nanos_per_second), -- how long a quota is kept, or 0 for a rate
    is_shadow = limit.IsShadow, -- if true, a lack of tokens does not reject the request

    need = request.Need, -- the tokens that the request needs
    want = request.Want, -- the tokens to take if the bucket has them
    max_delay = (request.MaxDelay or 0) / nanos_per_second, -- how long the request may be queued

    known_offset = (known.Offset or 0) / nanos_per_second, -- the bucket's debt, as far as the node knows
    known_refunded = (known.Refunded or 0) / nanos_per_second, -- the refund counter, as far as the node knows
    unsynced = (known.Unsynced or 0) / nanos_per_second, -- admitted without Redis; negative for a refund
    position = known.Position or "0", -- the queue position of the refunded request

    lease = args.Lease and read_lease(args.Lease), -- nil unless the node renews its lease
    receipt = args.Receipt, -- nil unless the bucket is a quota
    terms = args.Terms, -- nil unless a quota has had a request since its last call
    terms_key = args.Terms and KEYS[first_key + 3],
    taken = too_few,
  }
end

-- Loads a bucket from Redis, restores it from the node's values if Redis has lost data, and applies the node's unsynced
-- usage and rollbacks.
local function load_bucket(bucket)
  -- For a key of another type, such as a quota's sorted set of receipts, MGET returns nil where GET would fail.
  local stored = redis.call("MGET", bucket.key, bucket.refunded_key, bucket.terms_key or bucket.lease_key)
  bucket.stored_tat = parse(stored[1], math.huge)
  bucket.stored_refunded = parse(stored[2], max_refunded) or 0

  -- Only a quota has terms, and only a rate has leases.
  bucket.stored_terms = bucket.terms and stored[3]
  local lease_record = not bucket.terms and stored[3]

  -- Take the higher of the stored value and the node's value. The node's is higher if Redis has lost data or missed a
  -- call.
  bucket.clock = bucket.quota_ttl > 0 and 0 or now
  bucket.refunded = max(bucket.stored_refunded, bucket.known_refunded)
  local known_tat = bucket.clock + bucket.known_offset + bucket.known_refunded
  local full_tat = bucket.clock + bucket.refunded -- the TAT of a full bucket
  bucket.tat = max(bucket.stored_tat or 0, known_tat, full_tat)

  -- A quota may have calls to roll back. In a rate, the leased tokens must count as missing.
  local rolled_back = 0
  if bucket.receipt then
    rolled_back = roll_back(bucket)
  elseif lease_record or bucket.lease then
    bucket.tat = max(bucket.tat, load_rate_leases(bucket, lease_record) + bucket.refunded)
  end

  -- The unsynced usage minus the rollbacks is either a charge or a refund. The debt is capped at max_offset, because
  -- lowering the limit or setting the clock back could leave a larger one. The refund is capped at what is used.
  local charge = max(bucket.unsynced - rolled_back, 0)
  bucket.tat = min(bucket.tat + charge, full_tat + bucket.max_offset)
  local refund = min(max(rolled_back - bucket.unsynced, 0), bucket.tat - full_tat)
  bucket.refunded = bucket.refunded + refund
  bucket.synced = charge - refund + rolled_back -- equals unsynced, unless the refund was capped

  -- If the bucket was overdrawn, requests are queued. Tell the nodes to move up the ones behind the refunded request.
  -- If an ACL forbids PUBLISH, these requests only wait longer.
  if refund > 0 and bucket.tat - full_tat > bucket.burst_offset + tolerance then
    local channel = string.match(bucket.key, "^[^{]*") .. "refunds"
    local numbers = string.format("%s %.0f %.0f ",
      bucket.position, refund * micros_per_second, floor(bucket.refunded * micros_per_second))
    redis.pcall("PUBLISH", channel, numbers .. bucket.key)
  end
end

-- Stores the plan and the quota of a node's last request as "AT QUOTA PLAN", unless Redis knows a later request. Nodes
-- report late, by a second or by a whole outage, so the order of their calls says nothing.
local function store_terms(bucket)
  local terms = bucket.terms
  local stored = bucket.stored_terms or ""

  -- A time in the future would hold off later requests, so it is neither stored nor believed.
  local at = min(terms.At, unix_micros)
  local stored_at = parse(string.match(stored, "^%d+"), unix_micros) or 0

  if at >= stored_at then
    local value = string.format("%.0f %.0f ", at, terms.Quota) .. (terms.Plan or "")
    redis.call("SET", bucket.terms_key, value, "EX", bucket.quota_ttl)
  end
end

-- Charges the tokens taken, stores the bucket, and returns the time until it is full.
local function store_bucket(bucket)
  local charge = max(bucket.taken, 0) * bucket.interval

  -- Store the receipt before the charge. If an ACL forbids storing it, the script aborts with nothing charged, so the
  -- node can safely send the charge again.
  if bucket.receipt then
    store_receipt(bucket, bucket.synced + charge)
  end

  bucket.tat = bucket.tat + charge

  -- A quota sums up millions of charges, whose rounding errors would add up to whole tokens on a bill.
  if bucket.quota_ttl > 0 then
    bucket.tat = floor(bucket.tat * micros_per_second + 0.5) / micros_per_second
  end
  local offset = bucket.tat - bucket.refunded - bucket.clock

  local needs_key = offset > 0 or bucket.refunded > 0
  local has_changed = bucket.tat ~= bucket.stored_tat or bucket.refunded ~= bucket.stored_refunded
  if needs_key and has_changed then
    local ttl = bucket.quota_ttl > 0 and bucket.quota_ttl or max(ceil(bucket.tat - now), 1) -- Redis rejects 0
    redis.call("SET", bucket.key, string.format("%.17g", bucket.tat), "EX", ttl)
    if bucket.refunded > 0 then
      redis.call("SET", bucket.refunded_key, string.format("%.17g", bucket.refunded), "EX", ttl)
    end
  end

  if needs_key and bucket.terms then
    store_terms(bucket)
  end

  local leased_tokens = max(bucket.taken - bucket.need, 0)
  store_lease(bucket, leased_tokens * bucket.interval)

  return offset
end

-- Read the arguments. A call that the node has already rolled back must have no effect.
local buckets = {}
local next_key = 1
for i = 1, #ARGV do
  buckets[i] = read_bucket(i, next_key)
  next_key = next_key + (buckets[i].terms and 4 or 3)

  if buckets[i].receipt and is_rolled_back(buckets[i]) then
    return {} -- nobody waits for the reply
  end
end

-- Find out how many tokens each bucket can give.
local is_rejected = false
for _, bucket in ipairs(buckets) do
  load_bucket(bucket)

  local offset = bucket.tat - bucket.refunded - bucket.clock
  local left = bucket.burst_offset - offset + tolerance

  -- A request that may be queued can overdraw the bucket by max_delay.
  if bucket.need * bucket.interval <= left + bucket.max_delay then
    local wanted = min(bucket.want, floor(left / bucket.interval))
    bucket.taken = max(bucket.need, wanted, bucket.need + spare_tokens(bucket, left))
  elseif bucket.need > 0 and not bucket.is_shadow then
    is_rejected = true
  end
end

-- Take the tokens from all buckets, or from none.
local result = {unix_micros, 0, 0, 0, 0}
for i, bucket in ipairs(buckets) do
  if bucket.taken > 0 and is_rejected then
    bucket.taken = too_few_in_another
  end
  local offset = store_bucket(bucket)

  result[4 * i - 2] = bucket.taken
  result[4 * i - 1] = max(ceil(offset * micros_per_second - 0.5), 0)
  result[4 * i] = floor(bucket.refunded * micros_per_second)
  result[4 * i + 1] = bucket.leases and bucket.leases.recent_nodes or 0
end
return result
