-- Runs a script that pushes messages, unless the server may evict them. `guard.py` puts these before this text:
--
--   ALLOWS_LOSS     the sink's `allow_loss`
--   LISTS_REPLICAS  true if the sink waits for the replicas that this server lists
--   push            the script, as a function
--
-- The checks are part of the push, so they cost no round trip, and never rest on an old answer.
--
-- Returns: {the number of listed replicas to wait for, the script's reply}; or the error EVICTING.

-- With `lua-replicate-commands no`, Redis 6 would otherwise refuse every write after INFO.
if redis.replicate_commands then redis.replicate_commands() end

-- A section of INFO; empty if the server hides it.
local function info(section)
  -- Where possible, ask first: a denied command counts as a security event.
  if redis.acl_check_cmd then
    local is_known, is_allowed = pcall(redis.acl_check_cmd, 'INFO', section)
    if not (is_known and is_allowed) then return '' end
  end
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and text or ''
end

if not ALLOWS_LOSS then
  local memory = info('memory')
  local policy = memory:match('\nmaxmemory_policy:(allkeys%-%w+)')
  if policy and memory:find('\nmaxmemory:[1-9]') then
    return redis.error_reply('EVICTING with maxmemory-policy ' .. policy .. ', Redis deletes messages when it is full')
  end
end

local replicas = 0
if LISTS_REPLICAS then
  for fields in info('replication'):gmatch('\nslave%d+:([^\r]*)') do
    -- One without a port is a tool such as `redis-cli --replica`. It never confirms, and cannot be promoted.
    if fields:find('state=online', 1, true) and not fields:find('port=0,', 1, true) then replicas = replicas + 1 end
  end
end

return {replicas, push()}
