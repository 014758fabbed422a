// Selects what the page shows, and handles the input.

// Each key with its description and the permission that it requires.
const KEYS = [
  ["0 … 9", "select a server"], ["← →", "select the next server"], ["k", "kill it", "kill"], ["s", "stop or continue it", "stop"],
  ["r", "restart it", "restart"], ["i", "isolate it, or restore its links", "cut"], ["/", "enter a text for it", "say"], ["Space", "pause or resume"],
  [", .", "the previous or next message"], ["l", "back to live"], ["h", "heal all faults", "heal"],
];
const VIEWS = ["overview", "composed", "entities", "grid", "chat"];
// The last text that was said, until its server answers.
let lastSaid = null;
let about = null, now = newState(), shown = now, selected = 0;
// The number of the frame that is replayed; null while the page is live.
let playing = null, paused = false, playedAt = 0;
let recent = [], delays = null, changed = true, logsChanged = true, logsDue = 0, ready = false;

const may = (what) => about.may.includes(what);

const choose = (id) => {
  selected = id;
  $("speaker").value = String(id);
  changed = true;
};

const handleAbout = (json) => {
  about = JSON.parse(json);
  now = shown = newState();
  for (const list of Object.values(past)) list.length = 0;
  pastLength = 0;
  $("about").textContent = `${about.servers} ${about.servers === 1 ? "server" : "servers"} · ${about.protocol} · ${about.origin}`;
  for (const element of document.querySelectorAll("[data-may]")) element.hidden = !may(element.dataset.may);
  $("keys").replaceChildren(...KEYS.filter(([, , what]) => !what || may(what)).flatMap(([key, words]) => [make("dt", {}, make("kbd", {}, key)), make("dd", {}, words)]));
  $("live").hidden = about.kind === "recorded";
  $("rates").hidden = about.kind === "recorded" || about.agents || !$("chat").hidden;
  $("moment").step = about.step;
  nodes = Array.from({ length: about.servers }, (_, id) => make("button", { type: "button", onclick: () => choose(id) },
    `${id}`, make("small")));
  $("servers").replaceChildren(...nodes);
  $("speaker").replaceChildren(...nodes.map((_, id) => make("option", { value: id, textContent: id })));
  $("words").placeholder = { chat: "hello", paxos: "one word", commit: "add SONG URL, delete SONG, get SONG", chain: "add SONG URL at the head, get SONG at the tail", kv: "put KEY VALUE, get KEY, scan PREFIX", agents: "a message to the first agent; agent NAME chooses another" }[about.protocol.split(" ")[0]];
  $("logs").hidden = !about.logs;
  $("ask-server").replaceChildren(...nodes.map((_, id) => make("option", { value: id, textContent: id })));
  $("meanings").hidden = about.protocol === "chat";
  $("views").hidden = !about.agents && (!about.rooms || !may("say"));
  $("tab-composed").hidden = !about.agents;
  $("tab-chat").hidden = about.agents;
  if (about.agents && !ready && $("tab-overview").hidden) showView("composed");
  rowsOf = -1;
  playing = null;
  layOut(about.servers);
  choose(Math.min(selected, about.servers - 1));
};

const handleFrame = (json) => {
  const frame = JSON.parse(json);
  remember(json, frame);
  apply(now, frame);
  if (frame.d) showEntitiesTab(frame.d);
  if (frame.t < about.past) return;
  if (about.kind === "recorded") return seek(0, false);
  recent.push([...(frame.r ?? [0, 0, 0, 0]), frame.t]);
  recent = recent.slice(-11);
  if (frame.q) [delays, delays.at] = [frame.q, frame.t];
  else if (delays && frame.t - delays.at > 5000) delays = null;
  if (playing === null) {
    shown = now;
    if (!document.hidden) send(now, frame, 1);
  }
  for (const [, server, level, text] of frame.e ?? []) {
    hasActed ||= level === "done";
    if (level === "reply" || level === "error") handleAnswer(server, text);
  }
  changed = true;
};

// Shows a server's error about the last text, which can then be corrected.
const handleAnswer = (server, text) => {
  if (server !== lastSaid?.server) return;
  $("answer").textContent = clean(text);
  if (text.startsWith("error ")) {
    showNotice(`Server ${server}: ${text.slice(6)}`);
    if (!$("words").value) $("words").value = lastSaid.words;
  }
  lastSaid = null;
};

const setPlaying = (index, stop) => {
  playing = index;
  paused = stop;
  playedAt = performance.now();
  if (index === null) shown = now;
  dots = dots.filter(({ held }) => !held);
  document.body.classList.toggle("then", index !== null);
  $("play").textContent = paused ? "Play" : "Pause";
  $("play").setAttribute("aria-pressed", String(!paused));
  changed = true;
};

const seek = (t, stop = true) => {
  const index = frameAt(t);
  shown = stateAt(index);
  dots = [];
  setPlaying(index, stop);
};

// Stops at the next moment with a message, or at the one before.
const step = (by) => {
  let index = (playing ?? past.times.length) + by;
  while (index >= 0 && index < past.times.length && !past.messages[index]) index += by;
  if (!past.messages[index]) return showNotice(by < 0 ? "No message before this moment" : "No message after this moment", "hint");
  seek(past.times[index]);
  send(shown, JSON.parse(past.frames[index]), 1, true);
};

// Returns to live if the page shows the past, since actions change the live grid. Returns whether
// `basis`, the part of the state that led to an action, is still the same there.
const returnToLive = (basis) => {
  if (playing === null || about.kind === "recorded") return true;
  const before = basis(shown);
  setPlaying(null, false);
  if (basis(shown) === before) return true;
  showNotice("That was the past, and it has changed since. The page is live again.", "hint");
  return false;
};

const act = (line, basis = () => "") => returnToLive(basis) && perform(line);

// Performs an action on the selected server.
const actOn = (word) => act(`${word} ${selected}`, (state) => state.servers[selected].status);

const playOn = (at) => {
  if (playing === null || paused) return;
  const speed = Number($("speed").value);
  while (playing + 1 < past.frames.length && (at - playedAt) * speed >= past.times[playing + 1] - past.times[playing]) {
    playedAt += (past.times[playing + 1] - past.times[playing]) / speed;
    const frame = JSON.parse(past.frames[++playing]);
    apply(shown, frame);
    send(shown, frame, speed);
    changed = true;
  }
  if (about.kind === "recorded" && playing === past.frames.length - 1) setPlaying(playing, true);
};

// Pauses or resumes the picture. Restarts a recording that has ended.
const play = () => {
  if (playing === null) return seek(past.times[past.times.length - 1]);
  if (about.kind === "recorded" && playing === past.frames.length - 1) return seek(0, false);
  setPlaying(playing, !paused);
};

const showClock = () => {
  const range = $("moment"), last = past.times[past.times.length - 1] ?? 0;
  range.min = past.times[0] ?? 0;
  range.max = last;
  const at = playing === null ? last : past.times[playing];
  range.value = at;
  const words = about.kind === "recorded" ? `${(at / 1000).toFixed(2)} s` : playing === null ? "live" : `−${((last - at) / 1000).toFixed(1)} s`;
  $("clock").textContent = words;
  range.setAttribute("aria-valuetext", words);
  $("live").disabled = playing === null;
};

const draw = (at) => {
  requestAnimationFrame(draw);
  if (!shown.servers.length) return;
  if (!$("chat").hidden) return showChat();
  if (!$("entities").hidden || !$("overview").hidden) return;
  playOn(at);
  if ($("composed").hidden) drawStage(shown, at);
  if (changed) {
    changed = false;
    logsChanged = true;
    showServers(shown, selected);
    showPanel(shown, selected);
    showEvents(shown);
    $("suggestion").hidden = hasActed || about.servers < 2 || !may("cut") || !may("say");
    if (!$("composed").hidden) showAgents(shown);
    showClock();
  }
  if (!logsChanged || (at < logsDue && playing === null)) return;
  logsChanged = false;
  showLogs(shown);
  // Drawing the logs takes at most a fifth of the time.
  logsDue = at + Math.max(200, 5 * (performance.now() - at));
  showRates(recent, delays);
  drawPast();
  if (!ready) {
    ready = true;
    document.body.dataset.ready = "1";
  }
};

const isolate = () => {
  const word = $("isolate").ariaPressed === "true" ? "mend" : "cut";
  if (!returnToLive((state) => isIsolated(state, selected))) return;
  for (let id = 0; id < about.servers; id++) {
    if (id === selected) continue;
    perform(`${word} ${selected} ${id}`);
    perform(`${word} ${id} ${selected}`);
  }
};

// The first message describes the grid, and each other one is a frame.
const openFrames = () => {
  let handle = (json) => {
    handleAbout(json);
    handle = handleFrame;
  };
  openStream("frames", (json) => handle(json), () => {
    showNotice("The grid does not respond. Is it still running?");
    setTimeout(openFrames, 2000);
  });
};

const showView = (name) => {
  for (const view of VIEWS) {
    const tab = $(`tab-${view}`), on = view === name;
    $(view).hidden = !on;
    tab.setAttribute("aria-selected", String(on));
    tab.tabIndex = on ? 0 : -1;
  }
  $("tools").hidden = document.querySelector("footer").hidden = name === "chat" || name === "entities" || name === "overview";
  $("rates").hidden = name === "chat" || about.agents;
  changed = true;
  if (name === "chat") openChat();
  else if (name === "entities") refreshEntities();
  else if (name === "overview") refreshOverview();
  else layOut(about.servers);
};

const press = (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, select, dialog") || (event.target.closest("[role=tablist]") && /^(Arrow.*|Enter| )$/.test(event.key)) || !$("chat").hidden || !$("entities").hidden || !$("overview").hidden) return;
  // The other keys concern the selected server.
  if ($("grid").hidden && !["?", " ", "h", "l"].includes(event.key)) return;
  const turn = (by) => {
    choose((selected + by + about.servers) % about.servers);
    nodes[selected].focus();
  };
  const status = shown.servers[selected]?.status;
  const does = {
    ArrowLeft: () => turn(-1), ArrowRight: () => turn(1), k: () => actOn("kill"), r: () => actOn("restart"),
    s: () => actOn(status === "stopped" ? "continue" : "stop"), i: isolate, h: () => act("heal"), ",": () => step(-1), ".": () => step(1), l: () => about.kind === "recorded" || setPlaying(null, false),
    "/": () => $("words").focus(), "?": () => $("help").showModal(),
    " ": event.target.closest("button, a") ? null : () => $("play").click(),
  }[event.key] ?? (event.key < about.servers && /^\d$/.test(event.key) ? () => choose(Number(event.key)) : null);
  const what = KEYS.find(([key]) => key === event.key)?.[2];
  if (!does || (what && !may(what))) return;
  event.preventDefault();
  does();
};

const listen = () => {
  for (const button of document.querySelectorAll("#actions [data-do]")) button.addEventListener("click", () => actOn(button.dataset.do));
  $("isolate").addEventListener("click", isolate);
  $("heal").addEventListener("click", () => act("heal"));
  $("speak").addEventListener("submit", (event) => {
    event.preventDefault();
    const words = $("words").value, server = $("speaker").value;
    if (!words) return;
    lastSaid = { server: Number(server), words };
    sendInput($("words"), `say ${server}`);
  });
  $("speaker").addEventListener("change", () => choose(Number($("speaker").value)));
  $("moment").addEventListener("input", () => seek(Number($("moment").value)));
  $("live").addEventListener("click", () => setPlaying(null, false));
  $("play").addEventListener("click", play);
  $("back").addEventListener("click", () => step(-1));
  $("on").addEventListener("click", () => step(1));
  $("help-open").addEventListener("click", () => $("help").showModal());
  for (const view of VIEWS) $(`tab-${view}`).addEventListener("click", () => showView(view));
  $("views").addEventListener("keydown", (event) => {
    if (!["ArrowLeft", "ArrowRight"].includes(event.key)) return;
    const offered = VIEWS.filter((name) => !$(`tab-${name}`).hidden);
    const view = offered.at((offered.findIndex((name) => !$(name).hidden) + (event.key === "ArrowLeft" ? -1 : 1)) % offered.length);
    showView(view);
    $(`tab-${view}`).focus();
  });
  listenChat();
  listenAgents();
  listenFilter();
  listenEntities();
  document.addEventListener("keydown", press);
  $("columns").addEventListener("scroll", () => { changed = true; });
  new ResizeObserver(() => { if (about && !$("grid").hidden) layOut(about.servers); }).observe($("stage"));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", readInk);
  openFrames();
};

readInk();
listen();
requestAnimationFrame(draw);
