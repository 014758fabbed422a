// The panels beside the picture: the selected server, its links, the events and the logs.

const LAGS = [0, 20, 100, 300, 600, 2000];
let hasActed = false, rows = [], rowsOf = -1, columns = [];

const perform = async (line, keepalive = false) => {
  try {
    const answer = await fetch("do", { method: "POST", body: line, keepalive });
    if (answer.ok) return true;
    showNotice(await answer.text());
  } catch {
    showNotice("The grid does not respond. Is it still running?");
  }
  return false;
};

// Sends the text of an input. The input is emptied at once, so that a second click finds nothing to send.
const sendInput = async (input, command) => {
  const words = input.value;
  input.value = "";
  if (!await act(`${command} ${words}`)) input.value ||= words;
};

let fades = 0;
const showNotice = (text, level = "error") => {
  $("notice").textContent = clean(text);
  $("notice").className = level;
  clearTimeout(fades);
  fades = setTimeout(() => { $("notice").textContent = ""; }, 5000);
};

const control = (from, to) => {
  const cut = make("button", { type: "button", textContent: "Cut", onclick: () => act(`${cut.ariaPressed === "true" ? "mend" : "cut"} ${from} ${to}`, (state) => directionBits(state, from, to) & CUT) });
  cut.setAttribute("aria-label", `Cut the link from ${from} to ${to}`);
  const lag = make("select", { onchange: () => act(`lag ${from} ${to} ${lag.value}`) },
    ...LAGS.map((ms) => make("option", { value: ms, textContent: ms ? `+${ms < 1000 ? `${ms} ms` : `${ms / 1000} s`}` : "no delay" })));
  lag.setAttribute("aria-label", `Delay from ${from} to ${to}`);
  const words = make("span");
  return { from, to, cut, lag, words, cell: make("td", {}, ...(may("cut") ? [cut, " ", lag] : [words])) };
};

const isIsolated = (state, id) => {
  const others = state.servers.map((_, other) => other).filter((other) => other !== id);
  return others.length > 0 && others.every((other) => directionBits(state, id, other) & directionBits(state, other, id) & CUT);
};

const showPanel = (state, selected) => {
  const server = state.servers[selected], count = state.servers.length;
  if (rowsOf !== selected) {
    rowsOf = selected;
    $("who-name").textContent = `Server ${selected}`;
    rows = state.servers.map((_, id) => id).filter((id) => id !== selected).map((id) => {
      const [out, back] = [control(selected, id), control(id, selected)], dot = make("i");
      const row = make("tr", {}, make("th", { scope: "row" }, dot, `${id}`), out.cell, back.cell);
      return { id, row, dot, directions: [out, back] };
    });
    $("links-of").replaceChildren(...rows.map(({ row }) => row));
  }
  const words = [server.status, server.unready && `not ready: ${server.unready}`, server.leads && `leads: ${server.leads}`, about.kind !== "watched" && server.incarnation > 0 && `incarnation ${server.incarnation}`, about.addresses[selected] && `clients at ${about.addresses[selected]}`,
    about.unrecorded.includes(selected) ? "not recorded, so shown as the others saw it" : `${state.lengths[selected]} log entries`];
  const text = words.filter(Boolean).join(" · ");
  if ($("who-state").textContent !== text) $("who-state").textContent = text;
  const can = { kill: server.status !== "down", stop: server.status === "up" || server.status === "starting", continue: server.status === "stopped", restart: true };
  for (const button of document.querySelectorAll("#actions [data-do]")) {
    button.disabled = !can[button.dataset.do];
    if (button.dataset.do === "restart") button.textContent = server.status === "down" ? "Start" : "Restart";
  }
  for (const row of rows) {
    const heard = directionBits(state, row.id, selected) & HEARD;
    if (row.heard !== heard) {
      row.heard = heard;
      row.dot.className = heard ? "" : "suspected";
      row.dot.title = heard ? `server ${selected} considers it up` : `server ${selected} suspects it`;
    }
    for (const direction of row.directions) {
      const { from, to, cut, lag, words } = direction, bits = directionBits(state, from, to);
      const value = String(state.lags.get(from * count + to) ?? 0);
      if (lag.value !== value && document.activeElement !== lag) lag.value = value;
      if (direction.bits === bits && direction.value === value) continue;
      Object.assign(direction, { bits, value });
      cut.setAttribute("aria-pressed", String(Boolean(bits & CUT)));
      words.textContent = bits & CUT ? "cut" : !(bits & HEARD) ? "suspected" : bits & SLOW ? `+${value} ms` : "up";
    }
  }
  $("isolate").setAttribute("aria-pressed", String(isIsolated(state, selected)));
  $("isolate").disabled = count === 1;
  const unread = state.unread.map(([id, all, texts]) =>
    `Waiting for stopped server ${id}: ${texts.map((words) => `“${clean(words)}”`).join(", ")}${all > texts.length ? ` and ${all - texts.length} more` : ""}`).join(" · ");
  if ($("unread").textContent !== unread) $("unread").textContent = unread;
};

let lastEvent = null;
const showEvents = (state) => {
  const last = state.events[state.events.length - 1];
  if (last === lastEvent) return;
  lastEvent = last;
  $("events").replaceChildren(...state.events.slice(-60).reverse().map(([at, server, level, text]) => make("li", { className: level },
    make("time", {}, `${(at / 1000).toFixed(1)} s`), make("b", {}, server < 0 ? "" : `${server}`), make("span", { className: "said" }, clean(text)))));
};

const badge = (sender, mark = make("i", {}, "")) => {
  mark.firstChild.data = sender < 0 ? "•" : `${sender}`;
  mark.style.backgroundColor = colour(sender);
  return mark;
};

// Shows an entry in a new element, or in that of an entry which has left the log. On a busy grid,
// new elements would leave megabytes of garbage each second.
const entryOf = ({ id, mark, sender, text }, isNew, element = make("li", {}, make("i", {}, ""), make("span", { className: "said" }, ""))) => {
  badge(sender, element.firstChild);
  const whole = clean(text);
  element.lastChild.firstChild.data = mark === "unknown" ? "" : clean(brief(text));
  element.className = mark || (isNew ? "new" : "");
  element.title = mark === "reordered" ? `in a different order: ${whole}` : mark === "missing" ? `missing here: ${whole}` : whole;
  return { id, mark, element };
};

// Shows the entries of a log, and moves only the elements that are not in their place.
const showEntries = (column, shown) => {
  const old = column.items, items = new Map();
  // Highlight new entries only if there are few.
  const few = shown.filter(({ id }) => !old.has(id)).length < 5;
  for (const { id, mark } of shown) {
    if (old.get(id)?.mark !== mark) continue;
    items.set(id, old.get(id));
    old.delete(id);
  }
  const unused = [...old.values()].map(({ element }) => element);
  for (const entry of shown) {
    if (items.has(entry.id)) continue;
    items.set(entry.id, entryOf(entry, few, unused.shift()));
  }
  for (const element of unused) element.remove();
  let next = null;
  for (const { id } of shown.reverse()) {
    const { element } = items.get(id);
    if (!element.parentNode || element.nextSibling !== next) column.list.insertBefore(element, next);
    next = element;
  }
  column.items = items;
};

const showLogs = (state) => {
  if (columns.length !== state.servers.length) {
    columns = state.servers.map((_, id) => {
      const length = make("small", {}, ""), list = make("ol");
      const column = make("div", { className: "log" }, make("h3", {}, `Server ${id}`, length), list);
      return { column, length, list, key: "", items: new Map() };
    });
    $("columns").replaceChildren(...columns.map(({ column }) => column));
  }
  const pane = $("columns"), follows = pane.scrollTop + pane.clientHeight > pane.scrollHeight - 30;
  // Only visible logs are drawn, which matters for a large grid.
  const width = pane.scrollWidth / columns.length, left = pane.scrollLeft;
  const seen = columns.map((_, id) => id).filter((id) => (id + 1) * width >= left && id * width <= left + pane.clientWidth);
  seen.forEach((id) => {
    const column = columns[id], shown = state.rows.map(([row, marks, sender, text]) => ({ id: row, mark: MARKS[marks[id]], sender, text }));
    const key = shown.map((entry) => entry.id + entry.mark).join();
    column.length.firstChild.data = about.unrecorded.includes(id) ? "not recorded" : state.lengths[id];
    if (key === column.key) return;
    column.key = key;
    showEntries(column, shown);
  });
  if (follows) pane.scrollTop = pane.scrollHeight;
};

const showRates = (frames, delays) => {
  // Each frame counts the events since the previous one.
  const time = (frames.at(-1)?.at(-1) - frames[0]?.at(-1)) || about.step;
  const sum = (index) => Math.round(frames.slice(1).reduce((all, rates) => all + rates[index], 0) * 1000 / time);
  $("rate-texts").textContent = `${sum(0).toLocaleString("en")}/s`;
  $("rate-deliveries").textContent = `${sum(1).toLocaleString("en")}/s`;
  const ms = (micros) => micros < 10_000 ? (micros / 1000).toFixed(1) : Math.round(micros / 1000);
  $("rate-delay").textContent = delays ? `${ms(delays[0])} · ${ms(delays[1])} ms` : "–";
};

const drawPast = () => {
  const canvas = $("past"), scale = devicePixelRatio, { clientWidth: width, clientHeight: height } = canvas;
  if (canvas.width !== width * scale) Object.assign(canvas, { width: width * scale, height: height * scale });
  const draw = canvas.getContext("2d");
  draw.setTransform(scale, 0, 0, scale, 0, 0);
  draw.clearRect(0, 0, width, height);
  draw.fillStyle = ink.line;
  draw.fillRect(0, height - 2, width, 2);
  const first = past.times[0] ?? 0, span = Math.max(1, (past.times[past.times.length - 1] ?? 1) - first);
  const bars = new Float64Array(Math.ceil(width / 3) + 1);
  past.rates.forEach((rate, i) => { bars[Math.floor((past.times[i] - first) / span * width / 3)] += rate; });
  const top = Math.max(...bars, 1);
  draw.fillStyle = ink["edge-soft"];
  bars.forEach((rate, i) => { if (rate) draw.fillRect(i * 3, height - 2 - (height - 12) * Math.sqrt(rate / top), 2, (height - 12) * Math.sqrt(rate / top)); });
  past.marks.forEach((mark, i) => {
    if (!mark) return;
    draw.fillStyle = mark === 2 ? ink.lost : ink.cut;
    draw.fillRect((past.times[i] - first) / span * width - 1, 0, 2, 8);
  });
};
