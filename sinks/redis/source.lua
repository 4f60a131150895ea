-- A consumer's operations, for source.py. They follow turn.lua and lag.lua.
--
-- KEYS[1] is the stream. After the token come the name of an operation, the group, the consumer and what else it needs.
--
-- Entries are packed, because Python would spend more time on parsing them than on an empty job. The reply has the number
-- of fields and values of each entry, the size of each id, field and value, all of these joined, and a last number.

local stream, group, consumer = KEYS[1], ARGV[3], ARGV[4]
local counts, sizes, parts, bytes = {}, {}, {}, 0

local function pack(entries)
  local n, total = #parts, bytes
  for _, entry in ipairs(entries) do
    -- Redis 6 has a null for a claimed entry that was deleted.
    if entry then
      counts[#counts + 1], n = #entry[2], n + 1
      sizes[n], parts[n] = #entry[1], entry[1]
      for _, part in ipairs(entry[2]) do
        n, total = n + 1, total + #part
        sizes[n], parts[n] = #part, part
      end
    end
  end
  bytes = total
end

local function packed(last)
  return {cjson.encode(counts), cjson.encode(sizes), table.concat(parts), last}
end

-- Reads new entries, up to a number and to about a size. The last number is that of `take_loss`, from lag.lua. With
-- neither entries nor a loss, the reply is the stream's last id.
if ARGV[2] == 'read' then
  local most, most_bytes, lost = tonumber(ARGV[5]), tonumber(ARGV[6]), take_loss(stream, group)
  -- Only a read tells the size of an entry. So it takes few at a time, and fewer if the last ones were large.
  local step = math.min(most, 2)
  while step > 0 do
    local reply = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', step, 'STREAMS', stream, '>')
    local entries, before = reply and reply[1] and reply[1][2] or {}, bytes
    pack(entries)
    local fitting = math.ceil((most_bytes - bytes) * step / (bytes - before + 1))
    step = #entries < step and 0 or math.min(most - #counts, 16, fitting)
  end
  if #counts == 0 and lost == 0 then
    local last = redis.call('XREVRANGE', stream, '+', '-', 'COUNT', 1)[1]
    return last and last[1] or '0-0'
  end
  return packed(lost)
end

-- Claims the given entries that have been idle for a time, up to a size. The last number is that of the ids it has tried.
if ARGV[2] == 'claim' then
  local idle_ms, most_bytes, tried = ARGV[5], tonumber(ARGV[6]), 0
  while 6 + tried < #ARGV and bytes < most_bytes do
    tried = tried + 1
    pack(redis.call('XCLAIM', stream, group, consumer, idle_ms, ARGV[6 + tried]))
  end
  return packed(tried)
end

-- Renews entries, or gives them back. Each id comes with its number of deliveries, which changes if another member takes
-- the entry. The reply has the ids of such entries, and those that the stream has deleted.
if ARGV[2] == 'renew' or ARGV[2] == 'release' then
  local taken, gone = {}, {}
  for nth = 5, #ARGV, 2 do
    local id, deliveries = ARGV[nth], tonumber(ARGV[nth + 1])
    local pending = redis.call('XPENDING', stream, group, id, id, 1)[1]
    if not pending then
      table.insert(redis.call('XRANGE', stream, id, id)[1] and taken or gone, id)
    elseif pending[4] ~= deliveries then
      table.insert(taken, id)
    elseif ARGV[2] == 'renew' then
      redis.call('XCLAIM', stream, group, consumer, 0, id, 'JUSTID')
    -- It looks abandoned, and this delivery does not count as a crash.
    elseif not redis.call('XCLAIM', stream, group, consumer, 0, id, 'TIME', 1, 'RETRYCOUNT', deliveries - 1, 'JUSTID')[1] then
      table.insert(gone, id)
    end
  end
  return {taken, gone}
end
