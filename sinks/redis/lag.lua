-- What lag.py and source.lua need to know about the entries that were deleted before a group read them.

local function fields_of(flat)
  local fields = {}
  for nth = 1, #flat, 2 do
    fields[flat[nth]] = flat[nth + 1]
  end
  return fields
end

local function group_of(key, name)
  for _, flat in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local group = fields_of(flat)
    if group['name'] == name then
      return group
    end
  end
end

-- Returns the number of lost entries, and whether all entries of the stream are unread. Without the group's count of its
-- reads, as before Redis 7, a loss is only possible, and the number is the stream's length with a minus.
local function loss_of(key, group, stream)
  local last = group['last-delivered-id']
  if last == stream['last-generated-id'] or redis.call('XREVRANGE', key, last, '-', 'COUNT', 1)[1] then
    return 0, false
  end
  local read = group['entries-read'] or last == '0-0' and 0
  if read and stream['entries-added'] then
    return math.max(stream['entries-added'] - stream['length'] - read, 0), true
  end
  -- The second id is AT_OLDEST of lag.py.
  return last == '0-1' and 0 or -stream['length'], true
end

-- Returns the same number, just before a read moves the group past the lost entries. It also corrects the group's count of
-- its reads: Redis 7.0 leaves lost entries out, and then shows them as lag for ever.
local function take_loss(key, name)
  local group = redis.call('EXISTS', key) == 1 and group_of(key, name)
  if not group or group['lag'] == 0 then
    return 0
  end
  local stream, last = fields_of(redis.call('XINFO', 'STREAM', key)), group['last-delivered-id']
  local lost = loss_of(key, group, stream)
  if lost > 0 then
    redis.call('XGROUP', 'SETID', key, name, last, 'ENTRIESREAD', stream['entries-added'] - stream['length'])
  elseif stream['entries-added'] and last == stream['last-generated-id'] then
    redis.call('XGROUP', 'SETID', key, name, last, 'ENTRIESREAD', stream['entries-added'])
  end
  return lost
end
