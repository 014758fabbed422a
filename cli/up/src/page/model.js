// The state of the page, which is built from frames. `Grid::frame` in page.rs describes their
// members.

const $ = (id) => document.getElementById(id);
const make = (name, properties = {}, ...children) => {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...children);
  return element;
};
// Opens a stream of messages, and calls `end` if it ends by itself.
const openStream = (path, handle, end) => {
  const socket = new WebSocket(new URL(path, location.href.replace(/^http/, "ws")));
  socket.addEventListener("message", ({ data }) => handle(data));
  socket.addEventListener("close", end);
  return () => {
    socket.removeEventListener("close", end);
    socket.close();
  };
};
const STATUS = ["down", "starting", "up", "stopped"];
const HEARD = 1, CUT = 2, SLOW = 4;
const MARKS = { "+": "", "~": "reordered", "-": "missing", "?": "unknown" };
// The maximum number of frames, and of characters in all frames.
const FRAMES = 6000, LENGTH = 16 << 20;

// Escapes control characters and characters that change the text direction, as `\x1b` or `\u202e`.
const clean = (text) => text.replace(/[\u0000-\u001f\u007f-\u009f\u200e\u200f\u2028-\u202e\u2066-\u2069\ufff9-\ufffb]/g, (mark) => {
  const code = mark.charCodeAt(0);
  return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16)}`;
});

// The colour of a server, dark enough for white text.
const colours = new Map();
const colour = (id) => {
  if (!colours.has(id)) colours.set(id, id < 0 ? "hsl(215 15% 42%)" : `hsl(${(212 + id * 137.5) % 360} 62% 38%)`);
  return colours.get(id);
};

const newState = () => ({ t: 0, servers: [], directions: "", lags: new Map(), rows: [], lengths: [], unread: [], events: [], composed: newComposed() });

const apply = (state, frame) => {
  state.t = frame.t;
  if (frame.s) {
    frame.s.forEach(([status, incarnation, leads, unready, lacksQuorum], id) => {
      state.servers[id] = { status: STATUS[status], incarnation, leads, unready, lacksQuorum };
    });
  }
  applyAgents(state.composed, frame);
  if (frame.w) {
    state.directions = frame.w;
    // All links are drawn again if this is another map.
    if (frame.g.length || state.lags.size) state.lags = new Map(frame.g.map(([from, to, lag]) => [from * state.servers.length + to, lag]));
  }
  if (frame.x) [state.rows, state.lengths, state.unread] = [frame.x, frame.l, frame.z];
  if (frame.e) state.events = state.events.concat(frame.e).slice(-100);
};

const directionBits = (state, from, to) => Number(state.directions[from * state.servers.length + to] ?? 0);

// The frames of the last minutes, and the data that the timeline draws.
const past = { frames: [], times: [], keys: [], rates: [], marks: [], messages: [] };
let pastLength = 0;

const remember = (json, frame) => {
  past.frames.push(json);
  pastLength += json.length;
  past.times.push(frame.t);
  past.keys.push(Boolean(frame.k));
  past.rates.push(frame.r ? frame.r[1] : 0);
  past.messages.push(Boolean(frame.m?.some(([, , kind]) => kind !== "ping")));
  past.marks.push(!frame.e ? 0 : frame.e.some(([, , level]) => level === "error") ? 2 : frame.e.some(([, , level]) => level === "done") ? 1 : 0);
  if ((past.frames.length <= FRAMES && pastLength <= LENGTH) || about.kind === "recorded") return;
  const next = past.keys.indexOf(true, 1);
  if (next < 0) return;
  for (const old of past.frames.slice(0, next)) pastLength -= old.length;
  for (const list of Object.values(past)) list.splice(0, next);
  if (playing !== null) playing = Math.max(0, playing - next);
};

// Returns the last frame that is not later than `t`.
const frameAt = (t) => {
  let low = 0, high = past.times.length;
  while (low + 1 < high) {
    const middle = (low + high) >> 1;
    if (past.times[middle] <= t) low = middle; else high = middle;
  }
  return low;
};

// Returns the state after a frame.
const stateAt = (index) => {
  let from = index;
  while (from > 0 && !past.keys[from]) from--;
  const state = newState();
  for (let i = from - 1; i >= 0 && state.events.length < 60; i--) {
    const events = past.frames[i].includes('"e":') && JSON.parse(past.frames[i]).e;
    if (events) state.events.unshift(...events);
  }
  for (let i = from; i <= index; i++) apply(state, JSON.parse(past.frames[i]));
  return state;
};
