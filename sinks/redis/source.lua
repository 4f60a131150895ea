-- A consumer's command, for source.py.
--
-- KEYS[1] is the stream. In an ordered sink, KEYS[2] is the group's turn, which must have the token ARGV[1]. The further
-- arguments are the command.
--
-- The reply to XREADGROUP is packed, because Python would spend more time on parsing it than on an empty job. It has the
-- number of fields and values of each entry, the size of each id, field and value, and all of these joined. Last comes
-- the number of `take_loss`, from lag.lua. With neither entries nor a loss, the reply is the stream's last id.

if KEYS[2] and redis.call('GET', KEYS[2]) ~= ARGV[1] then
  return redis.error_reply('NOTURN another consumer reads the stream')
end
local lost = ARGV[2] == 'XREADGROUP' and take_loss(KEYS[1], ARGV[4])
local reply = redis.call(unpack(ARGV, 2))
if ARGV[2] ~= 'XREADGROUP' then
  return reply
end
local entries = reply and reply[1] and reply[1][2] or {}
if #entries == 0 and lost == 0 then
  local last = redis.call('XREVRANGE', KEYS[1], '+', '-', 'COUNT', 1)[1]
  return last and last[1] or '0-0'
end

local counts, sizes, parts, n = {}, {}, {}, 0
for nth, entry in ipairs(entries) do
  counts[nth], n = #entry[2], n + 1
  sizes[n], parts[n] = #entry[1], entry[1]
  for _, part in ipairs(entry[2]) do
    n = n + 1
    sizes[n], parts[n] = #part, part
  end
end
return {cjson.encode(counts), cjson.encode(sizes), table.concat(parts), lost}
