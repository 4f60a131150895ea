-- Adds a batch of jobs. `jobs.py` puts the table `bullmq` before this text, with BullMQ's own scripts as functions.
-- It runs inside guard.lua.
--
-- KEYS[1]  Only on a cluster, where all jobs are for one queue: a key of it, by which Redis routes the call.
-- ARGV[1]  JSON: for each script that the batch needs, a list of its name and its keys. They are not in KEYS, because
--          Redis would then refuse the whole batch over one queue that the user may not write to.
-- Then, for each job: the number of its script; its lane, or "" if it needs no order; the key of its hash; the three
-- arguments of the script.
--
-- Returns one status for each job: "" if it was added, BEFORE if its id exists, BEHIND if an earlier job of its lane
-- failed, or else an error.

local scripts = cjson.decode(ARGV[1])
local names = {}
for number, script in ipairs(scripts) do
  names[number] = table.remove(script, 1)
end

local existed, queued

-- What BullMQ's scripts get as `redis`. Their first LPUSH, RPUSH or ZADD is the one that queues the job.
local call = redis.call
local watched = setmetatable({
  call = function(command, ...)
    local reply = call(command, ...)
    queued = queued or command == 'LPUSH' or command == 'RPUSH' or command == 'ZADD'
    return reply
  end,
}, { __index = redis })

-- Before version 6, BullMQ keeps a paused queue's jobs in the list `paused`. Resuming renames that list to `wait`, and so
-- deletes the jobs that BullMQ 6's scripts have added there. `queue` is the prefix of the queue's keys.
local function loses_on_resume(queue)
  local paused, version = unpack(call('HMGET', queue .. 'meta', 'paused', 'version'))
  if not paused then return false end
  -- Only Node's `Queue` records its version, and only since 4.18 and 5.20.
  local major = tonumber(version and version:match('^bullmq:(%d+)') or 0)
  return major < 6 or call('EXISTS', queue .. 'paused') == 1
end

local losing = {}
local function check_queue(job_key)
  local queue = job_key:match('^.*:')
  if losing[queue] == nil then losing[queue] = loses_on_resume(queue) end
  if losing[queue] then error('PAUSED and a BullMQ before version 6 would delete new jobs when it resumes', 0) end
end

local function add(at)
  local number = tonumber(ARGV[at])
  existed = redis.call('EXISTS', ARGV[at + 2]) == 1
  if not (existed or ALLOWS_LOSS) then check_queue(ARGV[at + 2]) end
  -- Also for an id that exists: the script's write makes WAIT cover the job of the earlier call.
  local result = bullmq[names[number]](scripts[number], { ARGV[at + 3], ARGV[at + 4], ARGV[at + 5] }, watched)
  if type(result) == 'number' then
    error('BullMQ refused the job with code ' .. result, 0)
  end
end

local statuses, failed = {}, {}
for at = 2, #ARGV, 6 do
  local lane, status = ARGV[at + 1], 'BEHIND'
  if not failed[lane] then
    existed, queued = true, false
    local ok, problem = pcall(add, at)
    -- A job that is queued will run, even if no worker could be woken. Without its hash it would run with no data.
    if ok or queued then
      status = existed and 'BEFORE' or ''
    else
      status = type(problem) == 'table' and problem.err or tostring(problem)
      failed[lane] = lane ~= ''
      -- BullMQ stores a job before it queues it. Left behind, the hash would make the next try look like a duplicate.
      -- No needless DEL: after any write, Redis lets a script exceed maxmemory.
      if not existed and redis.call('EXISTS', ARGV[at + 2]) == 1 then
        redis.pcall('DEL', ARGV[at + 2])
      end
    end
  end
  statuses[#statuses + 1] = status
end
return statuses
