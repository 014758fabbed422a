// The view of a grid with agents: the tree from the file to the groups, the boxes with their replicas,
// requests with their ways, and changes. `Grid::put_agents` describes the members of its frames.

const newComposed = () => ({ a: [], d: {}, v: [0, []], u: 0, c: null, j: null, f: false, requests: new Map(), listed: [] });
// The maximum number of requests in the list.
const LISTED = 30;
// The selected request; the replica that is being moved, as [GROUP, SERVER]; after which number this page
// follows its newest request, until another is selected.
let followed = null, held = null, awaited = null;

const applyAgents = (state, frame) => {
  for (const name of "advucjf") if (name in frame) state[name] = frame[name];
  if (!frame.y) return;
  for (const request of frame.y) state.requests.set(request.id, request);
  for (const id of [...state.requests.keys()].slice(0, -LISTED)) state.requests.delete(id);
  state.listed = [...state.requests.values()].reverse();
};

const millis = (micros) => `${(micros / 1000).toFixed(micros < 10_000 ? 2 : micros < 100_000 ? 1 : 0)} ms`;
const plural = (count, word) => `${count.toLocaleString("en")} ${word}${count === 1 ? "" : "s"}`;
const button = (key, text, onclick, properties = {}) => {
  const element = make("button", { type: "button", onclick, ...properties }, ...[text].flat());
  element.dataset.key = key;
  return element;
};
const focusOn = (key) => [...$("composed").querySelectorAll("[data-key]")].find((one) => one.dataset.key === key)?.focus();

// Fills an element anew if what it shows has changed, and keeps the focus on the same button.
const filled = new Map();
const fill = (id, basis, children) => {
  const look = JSON.stringify(basis);
  if (filled.get(id) === look) return false;
  filled.set(id, look);
  const focused = $(id).contains(document.activeElement) && document.activeElement.dataset.key;
  $(id).replaceChildren(...children());
  if (focused) focusOn(focused);
  return true;
};

// Returns the name of the group that handled a hop.
const groupOf = ({ a }, [, agent, shard]) => a.some(([name]) => name === agent) ? agent : `${agent}/${shard}`;

const showTree = ({ a, d }) => fill("tree", [a, d], () => {
  const groups = Map.groupBy(a, ([name]) => name.split("/")[0]);
  const agents = [...groups].map(([name, own]) => {
    const agent = d.agents?.find((one) => one.name === name);
    const routes = Object.values(agent?.routes ?? {}).flat();
    const words = agent && [`type ${agent.type}`, plural(agent.voters, "voter"), agent.shards && plural(agent.shards, "shard"), !agent.durable && "not durable", routes.length && `sends to ${routes.join(", ")}`];
    const change = (word, title, disabled) => button(`${word} ${name}`, word[0].toUpperCase() + word.slice(1), () => act(`${word} ${name}`), { title, disabled, ariaLabel: `${word} ${name}` });
    const changes = !agent || !may("change") ? [] : [change("replicate", "Two more replicas", agent.voters >= about.servers),
      change("split", agent.shards ? "Twice as many shards" : "Only an agent that began with shards can be split", !agent.shards)];
    const leaves = own.map(([group, leader, hosts, , isChanging]) => make("li", { className: leader === null ? "headless" : "" }, make("span", {}, group),
      make("small", {}, `on ${hosts.toSorted((x, y) => x - y).map((id) => id === leader ? `★${id}` : id).join(", ")}${leader === null ? " · no leader" : ""}${isChanging ? " · changing" : ""}`)));
    return make("li", {}, make("div", {}, make("b", {}, name), ...changes), make("small", {}, clean((words ?? []).filter(Boolean).join(" · "))), make("ul", {}, ...leaves));
  });
  const root = [make("b", {}, about.kind === "watched" ? about.origin : "shop"), make("small", {}, d.version ? ` version ${d.version} of the table` : "")];
  return [make("li", {}, ...root, make("ul", {}, ...agents, ...(d.omitted ? [make("li", {}, `and ${plural(d.omitted, "more group")}`)] : [])))];
});

const hold = (replica) => {
  held = replica;
  showBoxes(shown);
};

const drop = (server) => {
  const [group, from] = held;
  hold(null);
  focusOn(`replica ${group} ${from}`);
  if (server !== from) act(`move ${group} ${from} ${server}`);
};

// Lets a replica follow the pointer, and moves it to the box where it is let go.
const drag = (start, replica) => {
  let ghost = null;
  const listening = new AbortController(), on = (name, handle) => addEventListener(name, handle, { signal: listening.signal });
  on("pointermove", ({ clientX, clientY }) => {
    if (!ghost && Math.hypot(clientX - start.clientX, clientY - start.clientY) < 6) return;
    if (!ghost) hold(replica);
    ghost ??= document.body.appendChild(make("span", { id: "ghost" }, replica[0]));
    Object.assign(ghost.style, { left: `${clientX}px`, top: `${clientY}px` });
  });
  for (const name of ["pointerup", "pointercancel"]) on(name, ({ clientX, clientY }) => {
    listening.abort();
    ghost?.remove();
    if (!ghost || !held) return;
    const box = name === "pointerup" && document.elementFromPoint(clientX, clientY)?.closest(".box");
    drop(box ? Number(box.dataset.server) : replica[1]);
  });
};

const showBoxes = ({ servers, composed }) => {
  const hops = (followed?.hops ?? []).map((hop) => `${groupOf(composed, hop)} ${hop[3]}`);
  const states = servers.map(({ status, unready }, id) => status !== "up" ? status : unready ? "not ready" : composed.d.traced?.includes(id) === false ? "not traced" : status);
  fill("boxes", [composed.a, composed.d.zones, states, hops, held], () => states.map((status, id) => {
    const replicas = composed.a.filter(([, , hosts]) => hosts.includes(id)).map(([group, leader, , voters]) => {
      const steps = hops.flatMap((at, index) => at === `${group} ${id}` ? [make("i", { title: "A hop of the selected request" }, `${index + 1}`)] : []);
      const content = [`${leader === id ? "★ " : ""}${group}`, ...steps], isHeld = held?.[0] === group && held[1] === id;
      const className = `replica${leader === id ? " leads" : ""}${voters.includes(id) ? "" : " leaving"}`;
      if (!may("change") || !composed.d.agents) return make("span", { className }, ...content);
      return button(`replica ${group} ${id}`, content, () => {
        hold(isHeld ? null : [group, id]);
        $("boxes").querySelector(".here")?.focus();
        if (held && !$("boxes").querySelector(".here")) showNotice(`Every server has a replica of ${group}`, "hint");
      }, { className, ariaPressed: String(isHeld), title: `Move this replica of ${group} from server ${id}`, onpointerdown: (event) => drag(event, [group, id]) });
    });
    const isTarget = held && composed.a.some(([group, , , voters]) => group === held[0] && !voters.includes(id));
    const word = status === "down" ? "restart" : "kill", zone = composed.d.zones?.[id];
    const power = may(word) ? [button(`power ${id}`, status === "down" ? "Start" : "Kill", () => act(`${word} ${id}`, (state) => state.servers[id].status))] : [];
    const box = make("li", { className: `box ${status.replace(" ", "-")}${isTarget ? " target" : ""}` },
      make("h3", {}, `Server ${id}`, make("small", {}, clean([zone, status].filter(Boolean).join(" · "))), ...power), ...replicas,
      ...(isTarget ? [button(`here ${id}`, `Move ${held[0]} here`, () => drop(id), { className: "here" })] : []));
    box.dataset.server = id;
    return box;
  }));
};

const follow = (request) => {
  [followed, awaited] = [request, null];
  changed = true;
};

const requestButton = (request) => {
  const { id, agent, message, answer } = request;
  return button(`request ${id}`, [make("b", {}, agent), make("span", { className: "said" }, clean(message)), make("small", {}, answer ? millis(answer[0]) : "waits")],
    () => follow(request), { className: `request${answer?.[2] ? " error" : ""}`, ariaPressed: String(id === followed?.id) });
};

const showRequests = ({ d, v: [count, oldest], listed }) => {
  const items = (requests) => requests.map((request) => make("li", {}, requestButton(request)));
  $("waiting-count").textContent = d.refusal ? `not shown: ${clean(d.refusal)}` : `${count.toLocaleString("en")} waiting`;
  $("waiting-count").className = count ? "some" : "";
  fill("waiting", [oldest, followed?.id], () => items(oldest));
  // The list stands still while somebody chooses from it.
  if (!$("requests").matches(":hover, :has(:focus-visible)") || filled.get("followed") !== followed?.id || filled.get("filter") !== appliedFilter) fill("requests", [listed, followed?.id], () => items(listed));
  filled.set("followed", followed?.id).set("filter", appliedFilter);
};

const showWay = (composed) => fill("way", [followed, followed && Math.round(Math.log2(composed.u))], () => {
  if (!followed) return [make("p", {}, "Select a request, or ask an agent.")];
  const { agent, message, server, hops, answer } = followed;
  const rows = hops.map((hop, index) => [index + 1, `${hop[0]} → ${groupOf(composed, hop)}`, hop[3], hop[4], hop[5], hop[6]]);
  if (answer) rows.push(["", answer[2] ? "error → client" : "answer → client", server, answer[1], Math.max(0, ...hops.map((hop) => hop[6]).filter((at) => at <= answer[0])), answer[0]]);
  const all = Math.max(1, ...rows.map((row) => row[5]));
  const lines = rows.map(([number, way, at, text, from, to]) => {
    const bar = make("i");
    Object.assign(bar.style, { marginLeft: `${from / all * 100}%`, width: `${(to - from) / all * 100}%` });
    return make("tr", {}, ...[number, way, at].map((cell) => make("td", {}, `${cell}`)), make("td", { className: "said" }, clean(text)), make("td", { className: "time" }, millis(to - from)), make("td", { className: "bar" }, bar));
  });
  const end = answer ? `${answer[2] ? "failed" : "was answered"} after ${millis(answer[0])}` : "waits";
  return [make("p", {}, make("b", { className: "said" }, clean(message)), ` to ${agent}, through server ${server}, ${end}. `, make("small", {}, `Times between servers ± ${millis(composed.u)}`)),
    make("table", {}, make("thead", {}, make("tr", {}, ...["Hop", "From, to", "Server", "Message", "Took", "When"].map((head) => make("th", { scope: "col" }, head)))), make("tbody", {}, ...lines))];
});

const showChange = ({ c: change }) => {
  $("change").hidden = !change || change.stage === "cancelled";
  const isNew = fill("change", change, () => {
    if (!change) return [];
    const { number, what, stage, steps, notes, requests, slowest } = change;
    const words = { asked: "planning", planned: "these are the steps" }[stage] ?? stage;
    const list = (name, lines) => lines.length ? [make(name, {}, ...lines.map((line) => make("li", {}, clean(line))))] : [];
    const choice = stage === "planned" && may("change") ? [make("p", {}, button("apply", "Apply", () => act(`apply ${number}`), { className: "main" }), " ", button("cancel", "Cancel", () => act(`cancel ${number}`)))] : [];
    const meanwhile = slowest ? [make("p", {}, `${plural(requests, "request")} meanwhile. The slowest: `, requestButton(slowest))] : [];
    return [make("h2", { className: stage }, `${what} `, make("small", {}, words)), ...list("ol", steps), ...list("ul", notes), ...choice, ...meanwhile];
  });
  if (isNew && change?.stage === "planned" && document.activeElement.closest("#boxes, #tree")) focusOn("apply");
};

const showAgents = (state) => {
  const { composed } = state, { a, j: judge, v: [, oldest], listed } = composed;
  const own = awaited && listed.find(({ own, id }) => own && id > awaited.after);
  if (own) followed = own;
  followed = [...listed, ...oldest, ...matchingRequests ?? []].find(({ id }) => id === followed?.id) ?? followed;
  const names = [...new Set(a.map(([name]) => name.split("/")[0]))], chosen = $("ask-agent").value;
  if (fill("ask-agent", names, () => names.map((name) => make("option", {}, name))) && names.includes(chosen)) $("ask-agent").value = chosen;
  $("traffic").ariaPressed = String(composed.f);
  $("judge").hidden = !judge;
  if (judge) {
    $("explained").textContent = judge.explained.toLocaleString("en");
    $("planted").textContent = about.planted ? `Planted bug ${about.planted[0]}: ${about.planted[1]}` : "";
    fill("violation", judge.violation, () => judge.violation ? [make("b", {}, `Wrong (${judge.violation[0]}): `), `${clean(judge.violation[1])}. `,
      make("a", { href: "plan", download: "up.plan" }, "Save as plan"), ", then ", make("code", {}, "chatroom sim shrink up.plan")] : []);
  }
  showTree(composed);
  showBoxes(state);
  showChange(composed);
  showRequests({ ...composed, listed: matchingRequests ?? listed });
  showWay(composed);
};

const listenAgents = () => {
  $("traffic").addEventListener("click", () => act(`traffic ${now.composed.f ? "off" : "on"}`));
  $("ask").addEventListener("submit", (event) => {
    event.preventDefault();
    const words = $("ask-words").value, server = Number($("ask-server").value);
    if (!words) return;
    [lastSaid, awaited] = [{ server, words }, { after: Math.max(-1, ...now.composed.requests.keys()) }];
    $("answer").textContent = "";
    sendInput($("ask-words"), `ask ${server} ${$("ask-agent").value}`);
  });
  $("composed").addEventListener("keydown", ({ key }) => key === "Escape" && held && drop(held[1]));
};
