// The picture: servers in a circle, the links between them, and messages on their way.

// The time that a message takes in the picture, in ms. Real links are too fast to watch.
const TRAVEL = 650;
// The maximum number of messages drawn at one time, and of those with a label.
const DOTS = 2000, WORDS = 12;
// What the messages between servers mean, in the order in which they are listed, and the milliseconds
// for which the page explains one that has passed.
const MEANINGS = {
  ask: "may I lead?", yes: "yes", no: "no", p1a: "phase 1: promise to follow my ballot", p1b: "promised", prepare: "promise to follow my ballot",
  promise: "promised", pvalue: "what was accepted before", request: "a command for the leader", propose: "a command for the coordinator",
  p2a: "phase 2: accept this command", p2b: "accepted", accept: "accept this decision", accepted: "accepted", nack: "refused: promised a higher ballot",
  "vote-req": "how do you vote?", vote: "votes", "pre-commit": "all voted yes", "pre-commit-voted": "all voted yes", ack: "noted", stored: "stored",
  commit: "committed", decide: "decided", decided: "decided", chosen: "a decided command", done: "logged", applied: "applied", outcome: "the result for the client",
  learn: "send me what was decided", tip: "how far my log goes", "state-req": "what do you know?", report: "what I know", pull: "send me the playlist",
  sums: "do our logs agree?", compared: "the answer to that", batch: "messages of agents and of their replicas",
};
const EXPLAINED = 10_000;
const seen = new Map();
const still = matchMedia("(prefers-reduced-motion: reduce)");
// Links are drawn when they change, and the dots above them continuously.
const links = $("links").getContext("2d"), moving = $("dots").getContext("2d");
const ink = {};
let pen = links, places = [], dots = [], nodes = [], drawnLinks = [];

const readInk = () => {
  const style = getComputedStyle(document.documentElement);
  for (const name of ["edge", "edge-soft", "lost", "cut", "slow", "soft", "faint", "ink", "panel", "line", "pick", "page", "well"]) {
    ink[name] = style.getPropertyValue(`--${name}`).trim();
  }
  drawnLinks = [];
};

const layOut = (count) => {
  const { clientWidth: width, clientHeight: height } = $("stage");
  const scale = devicePixelRatio;
  for (const { canvas } of [links, moving]) Object.assign(canvas, { width: width * scale, height: height * scale });
  for (const each of [links, moving]) each.setTransform(scale, 0, 0, scale, 0, 0);
  drawnLinks = [];
  const short = Math.min(width, height - 24);
  const size = Math.max(20, Math.min(76, short / 4, (short - 70) * 2.1 / Math.max(count, 3)));
  // A wide stage gets an ellipse instead of a circle.
  const across = Math.min(width / 2 - size * .5 - 34, (short / 2) * 1.75), up = short / 2 - size * .5 - 20;
  places = Array.from({ length: count }, (_, id) => {
    const angle = (id / count) * 2 * Math.PI - Math.PI / 2;
    return count === 1 ? { x: width / 2, y: height / 2 } : { x: width / 2 + across * Math.cos(angle), y: (height - 12) / 2 + up * Math.sin(angle) };
  });
  nodes.forEach((node, id) => {
    Object.assign(node.style, { left: `${places[id].x}px`, top: `${places[id].y}px`, width: `${size}px`, height: `${size}px`, fontSize: `${size / 2.9}px` });
    node.classList.toggle("small", size < 56);
  });
};

// Returns the line for one direction, offset from that for the other.
const line = (from, to, apart) => {
  const [a, b] = [places[from], places[to]];
  const length = Math.hypot(b.x - a.x, b.y - a.y) || 1;
  const [x, y] = [-(b.y - a.y) / length * apart, (b.x - a.x) / length * apart];
  return [a.x + x, a.y + y, b.x + x, b.y + y];
};

const stroke = ([x1, y1, x2, y2], style, width, dash = []) => {
  pen.strokeStyle = style;
  pen.lineWidth = width;
  pen.setLineDash(dash);
  pen.beginPath();
  pen.moveTo(x1, y1);
  pen.lineTo(x2, y2);
  pen.stroke();
};

// Labels are drawn last, on top of everything.
let tags = [];
const tag = (...words) => tags.push(words);

const drawTag = ([text, x, y, style]) => {
  pen.font = "600 12px system-ui, sans-serif";
  pen.lineWidth = 4;
  pen.setLineDash([]);
  pen.strokeStyle = ink.panel;
  pen.textAlign = "center";
  pen.strokeText(text, x, y);
  pen.fillStyle = style;
  pen.fillText(text, x, y);
};

const drawLink = (state, a, b, many) => {
  const [there, back] = [directionBits(state, a, b), directionBits(state, b, a)];
  const dead = [a, b].some((id) => state.servers[id].status === "down");
  if (there === HEARD && back === HEARD) return stroke(line(a, b, 0), ink["edge-soft"], many ? 1 : 3);
  if (dead && !((there | back) & (CUT | SLOW))) return stroke(line(a, b, 0), ink.line, many ? .6 : 1.5, [2, 6]);
  for (const [from, to, bits] of [[a, b, there], [b, a, back]]) {
    const at = line(from, to, many ? 1.5 : 4);
    const heard = bits & HEARD;
    if (bits & CUT) stroke(at, ink.cut, many ? 1 : 2.5, [8, 6]);
    else if (!heard) stroke(at, dead ? ink.line : ink.lost, many ? 1 : 2, [2, 5]);
    else stroke(at, bits & SLOW ? ink.slow : ink["edge-soft"], many ? 1 : 2.5);
    if (many) continue;
    // Closer to the receiver, so that the labels of both directions do not overlap.
    const [x, y] = [at[0] + (at[2] - at[0]) * .62, at[1] + (at[3] - at[1]) * .62 + 4];
    if (bits & CUT) tag(`✕ ${from}→${to}`, x, y, ink.cut);
    else if (bits & SLOW) tag(`${from}→${to} +${state.lags.get(from * state.servers.length + to)} ms`, x, y, ink.slow);
  }
};

// This runs for hundreds of dots in each animation frame, so it creates no objects for them: V8
// would set aside up to 64 MiB for short-lived objects.
const drawDots = (now) => {
  // Of the copies of a broadcast, only one gets a label.
  const worded = new Set();
  let kept = 0;
  for (const dot of dots) {
    if (!dot.held && now >= dot.begin + dot.time) continue;
    dots[kept++] = dot;
    const a = places[dot.from], b = places[dot.to];
    if (now < dot.begin || !b) continue;
    let part = (now - dot.begin) / dot.time;
    const stays = dot.cut && part > .45;
    if (dot.cut) part = Math.min(part, .45);
    if (still.matches || dot.held) part = .5;
    part = part * part * (3 - 2 * part);
    // A point of `line(dot.from, dot.to, dot.beat ? 2 : 4)`.
    const across = b.x - a.x, down = b.y - a.y;
    const apart = (dot.beat ? 2 : 4) / (Math.sqrt(across * across + down * down) || 1);
    const x = a.x + across * part - down * apart, y = a.y + down * part + across * apart;
    if (stays) {
      if (!dot.beat) tag("✕", x, y + 4, ink.cut);
      continue;
    }
    pen.beginPath();
    pen.arc(x, y, dot.beat ? 1.8 : Math.min(11, 5 + Math.log2(dot.count)), 0, 7);
    pen.fillStyle = dot.beat ? ink.faint : colour(dot.from);
    pen.fill();
    if (dot.beat || worded.size >= WORDS || worded.has(dot.copies)) continue;
    worded.add(dot.copies);
    tag(dot.words, x, y - 11, ink.ink);
  }
  dots.length = kept;
};

// Starts to draw the messages of a frame. Held ones stay on their way.
const send = (state, frame, speed, held = false) => {
  const now = performance.now(), many = state.servers.length > 16;
  for (const [from, to, kind, count, text, ago] of frame.m ?? []) {
    const beat = kind === "ping";
    if (dots.length >= DOTS || (beat && many)) continue;
    const bits = directionBits(state, from, to), short = clean(brief(text)).slice(0, 18);
    const lag = state.lags.get(from * state.servers.length + to) ?? 0;
    if (MEANINGS[kind]) seen.set(kind, now);
    const words = `${kind === "msg" ? short : kind}${count > 1 ? ` ×${count}` : ""}`;
    dots.push({ from, to, beat, count, cut: bits & CUT, begin: now + Math.max(0, about.step - ago) / speed,
      time: (TRAVEL + lag) / Math.max(speed, .4), held, words, copies: `${from} ${words}` });
  }
};

// Explains the messages of the last seconds.
const showMeanings = (now) => {
  for (const [kind, at] of seen) if (now > at + EXPLAINED) seen.delete(kind);
  const kinds = Object.keys(MEANINGS).filter((kind) => seen.has(kind)).slice(0, 8), key = kinds.join();
  if ($("meanings").dataset.kinds === key) return;
  $("meanings").dataset.kinds = key;
  $("meanings").replaceChildren(...kinds.map((kind) => make("div", {}, make("dt", {}, kind), make("dd", {}, MEANINGS[kind]))));
};

// Says so if no server can decide anything, for lack of a majority.
const showMajority = (state) => {
  const up = state.servers.filter(({ status }) => status === "up");
  const text = up.length && up.every(({ lacksQuorum }) => lacksQuorum) ? `Nothing can be decided (${up[0].unready})` : "";
  if ($("majority").textContent !== text) $("majority").textContent = text;
};

const drawTags = () => {
  tags.forEach(drawTag);
  tags = [];
};

const drawLinks = (state) => {
  const look = [state.directions, state.lags, state.servers.map(({ status }) => status).join()];
  if (look.every((part, i) => part === drawnLinks[i])) return;
  drawnLinks = look;
  pen = links;
  pen.clearRect(0, 0, pen.canvas.width, pen.canvas.height);
  const count = state.servers.length;
  for (let a = 0; a < count; a++) for (let b = a + 1; b < count; b++) drawLink(state, a, b, count > 16);
  drawTags();
};

const drawStage = (state, now) => {
  showMeanings(now);
  drawLinks(state);
  pen = moving;
  pen.clearRect(0, 0, pen.canvas.width, pen.canvas.height);
  drawDots(now);
  drawTags();
};

const showServers = (state, selected) => {
  showMajority(state);
  state.servers.forEach(({ status, leads, unready }, id) => {
    const node = nodes[id], length = state.lengths[id];
    const name = `${status}${unready ? " unready" : ""}${leads ? " leads" : ""}${id === selected ? " selected" : ""}${node.classList.contains("small") ? " small" : ""}`;
    if (node.className !== name) node.className = name;
    const entries = about.unrecorded.includes(id) ? "" : `${length}`;
    const words = status === "up" ? (leads ?? (unready ? "not ready" : entries)) : status;
    const title = `Server ${id}: ${status}${unready ? `, not ready: ${unready}` : ""}${leads ? `, leads: ${leads}` : ""}, ${length} entries`;
    // Not a text, since the name of a button must contain its text.
    const mark = node.lastChild.dataset;
    if (mark.words !== words) mark.words = words;
    if (node.title !== title) {
      node.title = title;
      node.setAttribute("aria-label", title);
    }
    node.setAttribute("aria-pressed", String(id === selected));
  });
};
