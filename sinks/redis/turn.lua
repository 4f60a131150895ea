-- The beginning of each script of source.py. In an ordered sink, KEYS[2] is the group's turn, and ARGV[1] must be its token.

if KEYS[2] then
  local turn, token = redis.call('GET', KEYS[2]), ARGV[1]
  if turn ~= token then
    -- A token is a member's id and a number. The member raises that to void its commands that may still be on their way.
    if not turn or turn:sub(1, 32) ~= token:sub(1, 32) or tonumber(turn:sub(33)) > tonumber(token:sub(33)) then
      return redis.error_reply('NOTURN another consumer reads the stream')
    end
    redis.call('SET', KEYS[2], token, 'KEEPTTL')
  end
end
