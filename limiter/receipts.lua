-- Receipts let a node roll back a call for a quota whose reply it has not received. receipts.go explains why.
--
-- Each node has a sorted set for each quota. A receipt is the member "ID AMOUNT", with the ID of its call as the score
-- and the amount in microseconds of debt. A call that was rolled back has the tombstone "ID" instead, because it may
-- still be on its way.
local receipt_seconds = 3600
local tombstone_micros = 60000000 -- added to the score, so that a tombstone is kept for a minute after the rollback

local function integer(number)
  return string.format("%.0f", number)
end

-- Reports whether this call has arrived after its own rollback.
local function is_rolled_back(b)
  local id = integer(b.receipt.ID)
  local score = redis.pcall("ZSCORE", b.lease_key, id)
  if type(score) ~= "table" then
    return score
  end

  -- Somebody may have stored something else in the key. Any other error occurs again.
  redis.call("DEL", b.lease_key)
  return redis.call("ZSCORE", b.lease_key, id)
end

-- Deletes the receipts of the calls that the node has given up, and returns what these calls have charged.
local function roll_back(b)
  local charged = 0
  for _, number in ipairs(b.receipt.RollBack or {}) do
    local id = integer(number)
    redis.call("ZADD", b.lease_key, integer(b.receipt.ID + tombstone_micros), id)

    for _, member in ipairs(redis.call("ZRANGE", b.lease_key, id, id, "BYSCORE")) do
      local amount = string.match(member, " (%-?%d+)$")
      if amount then
        charged = charged + tonumber(amount) / 1000000
        redis.call("ZREM", b.lease_key, member)
      end
    end
  end
  return charged
end

-- Notes what this call has charged, which is negative for a refund, and deletes the receipts that are no longer needed.
local function store_receipt(b, charged)
  if charged == 0 and not b.receipt.RollBack then
    return
  end

  local id = integer(b.receipt.ID)
  redis.call("ZADD", b.lease_key, id, id .. " " .. integer(charged * 1000000))
  redis.call("ZREMRANGEBYSCORE", b.lease_key, "-inf", "(" .. integer(b.receipt.KeepFrom))
  redis.call("EXPIRE", b.lease_key, receipt_seconds)
end
