-- A distributed counting semaphore with a FIFO queue. One call releases, renews and acquires permits of one node, in
-- this order. A call can be repeated, because each permit has a name: NODE:NUMBER.
--
-- Returns how many of the node's permits Redis has lost, how many permits are in use, the length of the queue, and for
-- each permit to acquire whether it is rejected (0), granted (1) or queued (2).
local holders = KEYS[1] -- sorted set: the permits in use, by their expiry
local queue = KEYS[2] -- sorted set: the permits that requests wait for, by their arrival in microseconds
local nodes = KEYS[3] -- sorted set: the nodes of those requests, by the time at which they count as dead

local node = ARGV[1]
local permits = tonumber(ARGV[2]) -- maximum number of permits in use
local max_queue = tonumber(ARGV[3]) -- a request is only queued if fewer wait
local ttl = tonumber(ARGV[4]) -- seconds after which a permit expires unless it is renewed
local held = tonumber(ARGV[5]) -- permits that the node has in use
-- The permit names follow, in three groups: release, renew, acquire.
local first_released = 8
local first_renewed = first_released + ARGV[6]
local first_acquired = first_renewed + ARGV[7]

local rejected, granted, queued = 0, 1, 2
local max_ttl, queue_ttl, max_wait = 15, 3, 600 -- seconds
local time = redis.call("TIME")
local micros = time[1] * 1000000 + time[2]
local now = micros / 1000000

-- Deletes the members of a sorted set up to a score, or the key if somebody has stored something else there.
local function expire(key, score)
  if type(redis.pcall("ZREMRANGEBYSCORE", key, "-inf", string.format("%.6f", score))) == "table" then
    redis.call("DEL", key)
  end
end

local function add(key, score, member)
  return redis.call("ZADD", key, string.format("%.6f", score), member)
end

expire(holders, now)
expire(queue, micros - max_wait * 1000000)
local has_queue = max_queue > 0 or redis.call("ZCARD", queue) > 0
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

-- A permit with a later expiry is from before the clock was set back, and would never expire.
local in_use = redis.call("ZCOUNT", holders, "-inf", string.format("%.6f", now + 2 * max_ttl))
local lost = math.max(held - in_use, 0)
in_use = in_use + lost

-- Free permits go to the head of the queue. The nodes of these requests get a message, and must renew them soon.
local waiting = 0
if has_queue then
  expire(nodes, now)
  add(nodes, now + queue_ttl, node)
  waiting = redis.call("ZCARD", queue)
  while in_use < permits and waiting > 0 do
    local name = redis.call("ZPOPMIN", queue)[1]
    waiting = waiting - 1
    if redis.call("ZSCORE", nodes, string.match(name, "^[^:]*")) then
      in_use = in_use + add(holders, now + queue_ttl, name)
      redis.pcall("PUBLISH", string.match(holders, "^[^{]*") .. "permits", name) -- else the node learns it within a second
    end
  end
end

local result = {lost, 0, 0}
for i = first_acquired, #ARGV do
  local name, answer = ARGV[i], rejected
  if has_queue and redis.call("ZSCORE", queue, name) then
    answer = queued
  elseif in_use < permits or has_queue and redis.call("ZSCORE", holders, name) then
    answer, in_use = granted, in_use + add(holders, now + ttl, name)
  elseif waiting < max_queue then
    local last = tonumber(redis.call("ZRANGE", queue, -1, -1, "WITHSCORES")[2] or 0)
    answer, waiting = queued, waiting + add(queue, math.max(micros, last + 1), name)
  end
  result[#result + 1] = answer
end

redis.call("EXPIRE", holders, max_ttl)
if has_queue then
  redis.call("EXPIRE", queue, max_ttl)
  redis.call("EXPIRE", nodes, max_ttl)
end
result[2], result[3] = in_use, waiting
return result
