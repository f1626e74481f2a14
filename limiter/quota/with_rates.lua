-- This file ends the script for the rates and the quotas of one request. It takes the tokens from all of them, or from
-- none. In the keys, the arguments and the result, the part for gcra.lua precedes the part for quota.lua.
-- One more argument at the end is the number of rates.
local rates = tonumber(ARGV[#ARGV])

local quotas = read_quotas(3 * rates + 1, rates + 1, #ARGV - 1)
if not quotas then
  return {}
end

-- The rates are stored last, because an aborted script must have charged nothing. A quota needs commands that Redis can
-- refuse although it accepts the SET of a rate, but not the other way round.
local result = {unix_micros, 0, 0, 0, 0, 0, 0, 0, 0}
local buckets, is_admitted = check_rates(rates)
is_admitted = take_quotas(quotas, is_admitted, result, 4 * rates + 1)
take_rates(buckets, is_admitted, result)
return result
