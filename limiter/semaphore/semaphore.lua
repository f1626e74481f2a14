-- A distributed counting semaphore with a FIFO queue. One call releases, renews and acquires permits of one node, in
-- this order. Calls are idempotent, because each permit has a unique name: NODE:NUMBER.
--
-- The script returns three counts: how many of the node's permits Redis has lost, how many permits are in use, and how
-- many requests are queued. Then follows one answer for each permit to acquire: rejected, granted or queued.
local rejected = 0
local granted = 1
local queued = 2

-- All keys are sorted sets.
local holders = KEYS[1] -- the permits in use, by their expiry
local queue = KEYS[2] -- the permits that requests wait for, by their arrival in microseconds
local nodes = KEYS[3] -- the nodes of the queued requests, by the time at which they count as dead

local node = ARGV[1]
local permits = tonumber(ARGV[2]) -- how many permits may be in use
local max_queue = tonumber(ARGV[3]) -- a request is queued only if fewer than this many wait
local ttl = tonumber(ARGV[4]) -- the seconds after which a permit expires unless it is renewed
local held = tonumber(ARGV[5]) -- how many permits the node has in use

-- The names of permits follow in three groups: to release, to renew and to acquire. ARGV[6] and ARGV[7] are the sizes
-- of the first two groups.
local first_released = 8
local first_renewed = first_released + ARGV[6]
local first_acquired = first_renewed + ARGV[7]

-- These times are in seconds.
local max_ttl = 15 -- permitTTL in redis.go
local queue_ttl = 3 -- queueTTL in redis.go
local max_wait = 600 -- how long a request stays in the queue at most

local time = redis.call("TIME")
local micros = time[1] * 1000000 + time[2]
local now = micros / 1000000

-- Deletes the members of a sorted set up to a score. If that fails because the key has another type, it deletes the
-- key.
local function expire(key, score)
  local reply = redis.pcall("ZREMRANGEBYSCORE", key, "-inf", string.format("%.6f", score))
  local has_failed = type(reply) == "table"
  if has_failed then
    redis.call("DEL", key)
  end
end

-- Adds a member to a sorted set, or updates its score. Returns 1 if the member is new, and 0 otherwise.
local function add(key, score, member)
  return redis.call("ZADD", key, string.format("%.6f", score), member)
end

expire(holders, now)
expire(queue, micros - max_wait * 1000000)
local has_queue = max_queue > 0 or redis.call("ZCARD", queue) > 0

-- Release and renew the node's permits. In both cases, the request no longer waits, so also remove it from the queue.
for i = first_released, first_acquired - 1 do
  if i < first_renewed then
    redis.call("ZREM", holders, ARGV[i])
  else
    add(holders, now + ttl, ARGV[i])
  end

  if has_queue then
    redis.call("ZREM", queue, ARGV[i])
  end
end

-- Count the permits in use. A permit that expires too far in the future is left out: it was stored before the Redis
-- clock was set back, and would otherwise count until the clock catches up. If the node holds more permits than Redis
-- knows, Redis has lost the difference.
local in_use = redis.call("ZCOUNT", holders, "-inf", string.format("%.6f", now + 2 * max_ttl))
local lost = math.max(held - in_use, 0)
in_use = in_use + lost

-- Give the free permits to the head of the queue. The nodes of these requests get a message, and must renew the permits
-- soon. If an ACL forbids PUBLISH, the nodes find out with their next renewal, within a second.
local waiting = 0
if has_queue then
  expire(nodes, now)
  add(nodes, now + queue_ttl, node)

  waiting = redis.call("ZCARD", queue)
  while in_use < permits and waiting > 0 do
    local name = redis.call("ZPOPMIN", queue)[1]
    waiting = waiting - 1

    local is_node_alive = redis.call("ZSCORE", nodes, string.match(name, "^[^:]*"))
    if is_node_alive then
      in_use = in_use + add(holders, now + queue_ttl, name)

      local channel = string.match(holders, "^[^{]*") .. "permits"
      redis.pcall("PUBLISH", channel, name)
    end
  end
end

-- Answer for each permit to acquire. A permit that is already queued or granted keeps that state.
local result = {lost, 0, 0}
for i = first_acquired, #ARGV do
  local name = ARGV[i]
  local answer = rejected

  if has_queue and redis.call("ZSCORE", queue, name) then
    answer = queued
  elseif in_use < permits or (has_queue and redis.call("ZSCORE", holders, name)) then
    answer = granted
    in_use = in_use + add(holders, now + ttl, name)
  elseif waiting < max_queue then
    answer = queued
    local last_arrival = tonumber(redis.call("ZRANGE", queue, -1, -1, "WITHSCORES")[2] or 0)
    waiting = waiting + add(queue, math.max(micros, last_arrival + 1), name)
  end

  result[#result + 1] = answer
end

redis.call("EXPIRE", holders, max_ttl)
if has_queue then
  redis.call("EXPIRE", queue, max_ttl)
  redis.call("EXPIRE", nodes, max_ttl)
end

result[2] = in_use
result[3] = waiting
return result
