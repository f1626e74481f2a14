-- A history says on which days and routes the tokens of a count were used, see history.go. It is a hash:
--
--   DAY<tab>ROUTE<tab>SPLIT   the tokens of a row, where DAY counts the days since 1970
--   DAY                       how many rows of that day have a split
--   total                     the sum of all rows. What the count has beyond that has no day
--   cursor                    where the search for the old rows of a lifetime continues
--
-- A history never aborts a script. If it cannot be read or written, the usage is counted without a day.
local max_split_rows = 200 -- history.MaxSplitRows
local other_split = "(other)" -- history.Other

-- Returns a history that collects changes for store_history, or nil if the key cannot be read.
local function open_history(key)
  local total = redis.pcall("HGET", key, "total")
  if type(total) == "table" then
    return nil
  end

  -- A new hash needs its expiry even if it gets no row.
  return {key = key, changes = {total = tonumber(total or "") or 0}, has_new_row = not total}
end

-- Returns the number in a field, or nil if there is none.
local function read_field(history, field)
  return history.changes[field] or tonumber(redis.call("HGET", history.key, field) or "")
end

-- Formats the number for a field. Unlike integer, it cannot fail for what another program has stored there.
local function format_field(number)
  return string.format("%.0f", number)
end

-- Adds tokens to a row, or to the row for other values if its day is full. Returns the row that has changed.
--
-- A row stays even if it is refunded. So a day that is full stays full, and a refund finds the row of its charge.
local function add_to_row(history, row, tokens)
  local used = read_field(history, row)

  if not used then
    local day, route, split = string.match(row, "^(%d+)\t([^\t]*)\t(.*)$")
    if split ~= "" and split ~= other_split then
      local split_rows = read_field(history, day) or 0
      if split_rows >= max_split_rows then
        return add_to_row(history, day .. "\t" .. route .. "\t" .. other_split, tokens)
      end
      history.changes[day] = split_rows + 1
    end
    history.has_new_row = true
  end

  history.changes[row] = (used or 0) + tokens
  history.changes.total = history.changes.total + tokens
  return row
end

-- Looks at some fields, and deletes them if their day is before keep_from. It runs for each new row, so old rows are
-- deleted much faster than new ones are added.
local function delete_old_rows(history, keep_from)
  local cursor = format_field(read_field(history, "cursor") or 0)
  local page = redis.pcall("HSCAN", history.key, cursor, "COUNT", 32)
  if page.err then
    return
  end
  history.changes.cursor = tonumber(page[1])

  for i = 1, #page[2], 2 do
    local field = page[2][i]
    local day, tab = string.match(field, "^(%d+)(\t?)")
    local is_old = day and tonumber(day) < keep_from and not history.changes[field]

    if is_old and redis.pcall("HDEL", history.key, field) == 1 and tab ~= "" then
      history.changes.total = history.changes.total - (tonumber(page[2][i + 1]) or 0)
    end
  end
end

-- Writes the changes. The hash lives for ttl seconds. keep_from is nil, unless the period is a lifetime.
local function store_history(history, ttl, keep_from)
  if history.has_new_row and keep_from then
    delete_old_rows(history, keep_from)
  end

  local values = {}
  for field, number in pairs(history.changes) do
    values[#values + 1] = field
    values[#values + 1] = format_field(number)
  end

  local values_per_call = 1000 -- Lua limits the arguments of a call
  for first = 1, #values, values_per_call do
    redis.pcall("HSET", history.key, unpack(values, first, math.min(first + values_per_call - 1, #values)))
  end

  if history.has_new_row then
    redis.pcall("EXPIRE", history.key, ttl)
  end
end

