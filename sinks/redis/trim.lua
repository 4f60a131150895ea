-- Trims a stream to about `maxlen` entries, but keeps those that a consumer group has not read and acknowledged.
-- `script.py` puts this before fence.lua.

local MOST_TRIMMED, MOST_COUNTED = 100000, 1000

-- Ids are compared as text: Lua's numbers would lose digits.
local function sortable(id)
  local time, sequence = id:match('(%d+)-(%d+)')
  return ('0'):rep(20 - #time) .. time .. ('0'):rep(20 - #sequence) .. sequence
end

local function first_entry(key, start)
  local entry = redis.call('XRANGE', key, start, '+', 'COUNT', 1)[1]
  return entry and entry[1]
end

-- Returns the id of the oldest entry that one of the groups needs, and that group's name; nothing if none is needed.
local function oldest_needed(key, groups)
  local oldest, name
  local first = first_entry(key, '-')
  for _, flat in ipairs(groups) do
    local group = {}
    for nth = 1, #flat, 2 do group[flat[nth]] = flat[nth + 1] end
    -- An entry can stay pending after it was deleted, so begin at the first that exists.
    local pending = group['pending'] > 0 and redis.call('XPENDING', key, group['name'], first, '+', 1)[1]
    local unread = first_entry(key, '(' .. group['last-delivered-id'])
    for _, id in pairs({pending = pending and pending[1] or nil, unread = unread}) do
      if not oldest or sortable(id) < sortable(oldest) then oldest, name = id, group['name'] end
    end
  end
  return oldest, name
end

-- Trims a stream. Returns the name of a group that needs `maxlen` entries or more, if there is one.
local function trim(key, maxlen, groups)
  local excess = redis.call('XLEN', key) - maxlen
  if excess < 0 then return end
  local needed, name = oldest_needed(key, groups)
  if not needed then
    redis.call('XTRIM', key, 'MAXLEN', '~', maxlen)
    return
  end
  if excess > 0 then
    excess = excess - redis.call('XTRIM', key, 'MINID', '~', needed, 'LIMIT', math.min(excess, MOST_TRIMMED))
  end
  -- Redis trims whole nodes of the stream, so some entries are left that no group needs.
  local count = math.min(excess + 1, MOST_COUNTED)
  if #redis.call('XRANGE', key, '-', '(' .. needed, 'COUNT', count) < count then return name end
end

-- The streams of this call that have a `maxlen`, by key. False for one that XADD itself trims: it has no groups, or the
-- user may not look at them.
local bounded = {}

local function examine(key, maxlen)
  -- XINFO fails for a stream that does not exist yet.
  local groups = redis.call('XINFO', 'GROUPS', key)
  return #groups > 0 and {maxlen = maxlen, groups = groups, slow_group = trim(key, maxlen, groups)}
end

-- Takes the trimming out of the command `XADD key MAXLEN ~ n *`, if the stream has groups. Returns the command to run,
-- and an error if the stream has no room. A stream with any room takes the whole batch.
local function without_trimming(command)
  if ALLOWS_LOSS or command[1] ~= 'XADD' or command[3] ~= 'MAXLEN' then return command end
  local key = command[2]
  if bounded[key] == nil then
    local is_visible, stream = pcall(examine, key, tonumber(command[5]))
    bounded[key] = is_visible and stream
  end
  if not bounded[key] then return command end
  local group = bounded[key].slow_group
  return {'XADD', key, '*'}, group and 'FULL maxlen would trim entries that group "' .. group .. '" has not acknowledged'
end

-- Trims the streams whose XADD did not.
local function trim_streams()
  for key, stream in pairs(bounded) do
    if stream and not stream.slow_group then pcall(trim, key, stream.maxlen, stream.groups) end
  end
end
