-- The load of entities.py, for one thread of wrk.
-- Arguments: seconds of warm-up, seconds to measure, the numbers of clients and keys, the path, and the body.
-- The path has a %d for the key. The nth request to a key has n * STRIDE in place of a %d in the body.
local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long seconds, nanoseconds; } timespec;
  int clock_gettime(int clock, timespec *time);
]])
local MONOTONIC = 1
-- A prime, so that the numbers scatter over all items.
local STRIDE = 7919
local time = ffi.new("timespec")

local function now()
  ffi.C.clock_gettime(MONOTONIC, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

local warm_at, seconds, clients, keys, path, body, varies
local sent = 0
local built = {}
local opened_at, sent_before, is_closed

function init(args)
  warm_at = now() + tonumber(args[1])
  seconds = tonumber(args[2])
  clients = tonumber(args[3])
  keys = tonumber(args[4])
  path = args[5]
  body = args[6]
  varies = body:find("%%d")
  wrk.headers["Content-Type"] = "application/json"
end

-- A client sends a request as soon as it has a reply, so requests give the rate without the cost of a `response` hook.
local function measure()
  local moment = now()
  if not opened_at then
    -- A slow system warms up for longer, or its first calls would all be in flight, and none counted.
    if moment >= warm_at and sent > 2 * clients then
      opened_at = moment
      sent_before = sent
    end
  elseif not is_closed and moment >= opened_at + seconds and (sent - sent_before) % clients == 0 then
    -- Replies may come in waves of all clients, so only whole waves are counted.
    is_closed = true
    io.write(string.format("rate %f\n", (sent - sent_before) / (moment - opened_at)))
  end
end

function request()
  sent = sent + 1
  measure()
  local key = sent % keys
  if varies or not built[key] then
    built[key] = wrk.format("POST", path:format(key), nil, body:format(math.ceil(sent / keys) * STRIDE))
  end
  return built[key]
end

function done(summary)
  local errors = summary.errors
  print("replies " .. summary.requests)
  print("failures " .. errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
