// The panels beside the diagram: the selected event in full, and the states and logs at that moment.

const make = (tag, properties = {}, ...children) => {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
};
const jumpTo = (i, text) => make("button", { type: "button", className: "jump", title: describe(i), onclick: () => pick(i) }, text);

const showEvent = () => {
  const box = $("event"), i = state.pick;
  if (i < 0) {
    box.replaceChildren(make("p", { className: "none" }, "No event is selected. Click one, or press ↓."));
    return;
  }
  const facts = make("dl");
  const fact = (name, ...values) => facts.append(make("dt", {}, name), make("dd", {}, ...values));
  fact("time", seconds(at[i]));
  if (linkOf[i] >= 0) {
    fact("link", String(linkOf[i]), ...(peerOf[i] >= 0 ? [` with ${data.lanes[peerOf[i]]}`] : []));
  }
  if (startOf[i] >= 0) fact("bytes", `${startOf[i]} to ${startOf[i] + lengthOf[i]} (${lengthOf[i]})`);
  const into = [...arrowsInto(i)], out = arrowsFrom(i);
  const some = (list, end) => {
    const lines = list.slice(0, 8).map(end);
    if (list.length > 8) lines.push(make("span", { className: "none" }, `and ${list.length - 8} more`));
    return lines;
  };
  if (into.length) {
    fact("follows from", ...some(into, (a) => jumpTo(arrowFrom[a], `#${stepOf(arrowFrom[a])} ${describe(arrowFrom[a])}`)));
  }
  if (out.length) {
    fact("leads to", ...some(out, (a) => {
      if (arrowTo[a] >= 0) return jumpTo(arrowTo[a], `#${stepOf(arrowTo[a])} ${describe(arrowTo[a])}`);
      const what = arrowKind[a] === LOST ? "lost in flight" : "still in flight at the end";
      const content = data.names[a] || `${arrowBytes[a]} bytes`;
      return make("span", { className: arrowKind[a] === LOST ? "lost" : "none" }, `${content} ${what}`);
    }));
  }
  const clock = make("div", { className: "clock" });
  cone.past.forEach((last, lane) => {
    if (last >= 0) clock.append(make("span", {}, `${data.lanes[lane]} `, make("b", {}, String(ordinal[last] + 1))));
  });
  fact("vector clock", clock);
  const parts = [
    make("h2", {}, kindWord(i), make("small", {}, whoWord(i)), make("small", {}, `#${stepOf(i)}`)),
    ...(textWord(i) ? [make("p", { className: "said" }, textWord(i))] : []),
  ];
  if (isCulprit[i]) parts.splice(1, 0, make("p", { className: "lost", style: "margin:0 0 6px" }, `one of the events that violate ${data.violation.property}`));
  box.replaceChildren(...parts, facts);
};

// The log entries, starts and ends of each host, ascending.
const logs = data.lanes.map(() => ({ at: [], text: [], starts: [], ends: [] }));
for (const [i, text] of data.log) {
  logs[laneOf[i]].at.push(i);
  logs[laneOf[i]].text.push(text);
}
for (let i = 0; i < count; i++) {
  if (groupOf[i] !== 1) continue;
  const word = kindWord(i);
  if (word === "started") logs[laneOf[i]].starts.push(i);
  else if (word !== "paused" && word !== "resumed") logs[laneOf[i]].ends.push(i);
}
const ENTRIES = 200;
// Returns the server that an event concerns: the lane's own, or the one that the client connects to.
const hostOf = (i) => {
  if (i < 0) return -1;
  const lane = laneOf[i];
  if (data.sorts[lane] !== 2) return data.sorts[lane] === 1 ? lane : -1;
  return data.lanes.indexOf(data.lanes[lane].replace(/^client/, "server").replace(/\/.*$/, ""));
};
const blamed = new Set(culprits.map(hostOf).filter((lane) => lane >= 0));

// The descriptions that each host has given of its state, ascending.
const states = data.lanes.map(() => ({ at: [], text: [] }));
for (const [lane, i, text] of data.states) {
  states[lane].at.push(i);
  states[lane].text.push(text);
}
const showStates = (moment) => {
  const list = make("dl");
  data.lanes.forEach((name, lane) => {
    if (data.sorts[lane] !== 1) return;
    const last = (events) => events[lowerBound(events, moment + 1) - 1] ?? -1;
    const text = states[lane].text[lowerBound(states[lane].at, moment + 1) - 1] ?? "not recorded";
    list.append(make("dt", {}, name), make("dd", {}, last(logs[lane].starts) > last(logs[lane].ends) ? text : "down"));
  });
  $("states").hidden = data.states.length === 0;
  $("states").replaceChildren(make("h2", {}, "States"), list);
};

const showLogs = () => {
  const moment = state.pick < 0 ? count - 1 : state.pick;
  showStates(moment);
  const columns = make("div", { id: "columns" });
  // First the servers of the events that violate the property, then that of the selected event.
  const rankOf = (lane) => (blamed.has(lane) ? 0 : lane === hostOf(state.pick) ? 1 : 2);
  const order = data.lanes.map((_, lane) => lane).sort((one, two) => rankOf(one) - rankOf(two) || one - two);
  order.forEach((index) => {
    const lane = data.lanes[index];
    if (data.sorts[index] !== 1 || !state.lanes[index]) return;
    const log = logs[index];
    const start = log.starts[lowerBound(log.starts, moment + 1) - 1] ?? -1;
    const end = log.ends[lowerBound(log.ends, moment + 1) - 1] ?? -1;
    // Recordings contain no numbers of incarnations, and some servers have no recording.
    const up = start >= 0 && lifeOf[start] < 0 ? "up" : `incarnation ${lifeOf[start]}`;
    const absent = data.seed === null && log.starts.length === 0 ? "not recorded" : "not up";
    const life = start < 0 ? absent : end > start ? "down" : up;
    const from = lowerBound(log.at, start), until = lowerBound(log.at, moment + 1);
    const column = make("div", { className: start < 0 || end > start ? "log down" : "log" },
      make("h3", {}, `${lane} `, make("small", {}, life)));
    const list = make("ol", { start: from + 1 });
    const cut = Math.max(from, until - ENTRIES);
    if (cut > from) column.append(make("p", {}, `${cut - from} earlier`));
    for (let entry = cut; entry < until; entry++) {
      const i = log.at[entry], text = log.text[entry];
      const mark = i === state.pick ? "now" : isCulprit[i] ? "bad" : "";
      list.append(make("li", {}, make("button", { type: "button", className: mark, title: text, onclick: () => pick(i) }, text)));
    }
    column.append(list);
    if (from === until) column.append(make("p", {}, "empty"));
    columns.append(column);
  });
  const when = state.pick < 0 ? "at the end" : `at #${stepOf(state.pick)}`;
  $("logs").replaceChildren(make("h2", {}, `Logs ${when}`), columns);
};
