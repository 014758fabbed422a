-- The load of entities.py, for one thread of wrk.
-- Arguments: seconds of warm-up, seconds to measure, the number of keys, the path, and the body.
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

local opens, closes, keys, path, body, varies, only_thread
local sent = 0
local built = {}
-- Global, so that `done` can read it from the thread.
measured = 0

function setup(thread)
  only_thread = thread
end

function init(args)
  opens = now() + tonumber(args[1])
  closes = opens + tonumber(args[2])
  keys = tonumber(args[3])
  path = args[4]
  body = args[5]
  varies = body:find("%%d")
  wrk.headers["Content-Type"] = "application/json"
end

-- A client sends a request as soon as it has a reply, so this counts replies without the cost of a `response` hook.
function request()
  local moment = now()
  if opens <= moment and moment < closes then
    measured = measured + 1
  end
  sent = sent + 1
  local key = sent % keys
  if varies or not built[key] then
    built[key] = wrk.format("POST", path:format(key), nil, body:format(math.ceil(sent / keys) * STRIDE))
  end
  return built[key]
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print(string.format("%d %d %d", only_thread:get("measured"), summary.requests, failed))
end
