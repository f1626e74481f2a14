-- This file ends the script for rates. gcra.lua describes its keys, its arguments and its result.
local result = {unix_micros, 0, 0, 0, 0}
local buckets, is_admitted = check_rates(#ARGV)
take_rates(buckets, is_admitted, result)
return result
