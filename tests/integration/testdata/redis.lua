-- Runs a script as Redis does, in another version of Lua. Usage: lua5.4 redis.lua SCRIPT. Each line of the input is a call: the
-- number of keys, the keys and the arguments, separated by tabs. An empty line deletes all keys.
local script = assert(loadfile(arg[1]))
local data = {}

local commands = {
  TIME = function() return {tostring(os.time()), "0"} end,
  MGET = function(a, b, c) return {data[a] or false, data[b] or false, data[c] or false} end,
  SET = function(key, value) data[key] = value end,
  EXPIRE = function() end,
  PUBLISH = function() return 0 end,
  ZREMRANGEBYSCORE = function() return 0 end,
  ZADD = function() return 1 end,
  ZSCORE = function() return false end,
}

redis = {call = function(command, ...) return commands[command](...) end}
redis.pcall = redis.call

-- The arguments have only objects, numbers, booleans and plain strings, so they are Lua tables but for their names.
cjson = {decode = function(text) return load("return " .. text:gsub('"(%w+)":', "%1="))() end}

for line in io.lines() do
  if line == "" then
    data = {}
  else
    local fields = {}
    for field in line:gmatch("[^\t]*") do
      fields[#fields + 1] = field
    end
    local count = tonumber(fields[1])
    KEYS, ARGV = table.move(fields, 2, count + 1, 1, {}), table.move(fields, count + 2, #fields, 1, {})
    local result = script()
    for i, value in ipairs(result) do
      result[i] = string.format("%d", value // 1)
    end
    print(table.concat(result, "\t"))
  end
  io.flush()
end
