-- This file begins the scripts for rates and for quotas, and defines what they have in common.
local max, min, floor, ceil = math.max, math.min, math.floor, math.ceil

local micros_per_second = 1000000

local time = redis.call("TIME")
local unix_micros = time[1] * micros_per_second + time[2]

-- Formats a whole number. Use it for the arguments of commands too, because Redis would format them as floating-point
-- numbers, which takes several times as long.
local function integer(number)
  return string.format("%d", number)
end

