-- Finds the writes that Redis would refuse, without making them.
--
-- ARGV[1]: a JSON array of [the type that the key must have, [command, key, further arguments]].
-- Returns: for each write "denied", the key's type if that is wrong, or "".

local function is_denied(command)
  if redis.acl_check_cmd then
    local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(command))
    return is_known and not is_allowed
  end
  -- Redis 6 cannot test a command, but it applies the same key patterns to reads and writes.
  local reply = redis.pcall('GET', command[2])
  return type(reply) == 'table' and reply.err and reply.err:find("can't access")
end

local function type_of(key)
  return not is_denied({'TYPE', key}) and redis.pcall('TYPE', key).ok or 'none'
end

local results = {}
for i, write in ipairs(cjson.decode(ARGV[1])) do
  local expected, command = write[1], write[2]
  local found = is_denied(command) and 'denied' or type_of(command[2])
  results[i] = (found == expected or found == 'none') and '' or found
end
return results
