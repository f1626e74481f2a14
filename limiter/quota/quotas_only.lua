-- This file ends the script for quotas. quota.lua describes its keys, its arguments and its result.
local quotas = read_quotas(1, 1, #ARGV)
if not quotas then
  return {}
end

local result = {unix_micros}
take_quotas(quotas, true, result, 1)
return result
