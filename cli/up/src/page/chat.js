// The second view: a chat for people, over a client connection to one of the servers.

// Milliseconds of silence after which the page joins its rooms again, so that it still counts as
// present.
const IDLE = 10 * 60_000;
// Milliseconds for which a delivered text is kept. If its server dies, others may lack it.
const KEEP = 1000;
const me = { name: recallName() ?? `guest${Math.floor(Math.random() * 900 + 100)}`, at: -1, room: LOBBY, rooms: new Set([LOBBY]), last: 0, spoke: 0, joined: 0 };
// The rooms that the page shows, and those of a server that is still replaying its log.
let rooms = new Rooms(), next = null;
let stream = null, pending = new Set(), resendable = new Map(), chatChanged = true, isPast = true;
// The last request to send a text, whether one was refused, and the timer for the next announcement.
let sending = Promise.resolve(), refused = false, announces = null;
// What was typed before the page had joined its rooms.
const unsaid = [];
// How many connections in a row have ended since a server last answered.
let failures = 0;
const continuity = new Continuity();

// Sends a text to the server. Requests can overtake each other, so each waits for the one before.
const sendText = (text) => sending = sending.then(async () => {
  const done = await perform(`say ${me.at} ${text}`);
  refused ||= !done;
  return done;
});

// Sends everything again that was not delivered. Copies of a text count as one.
const resend = () => {
  refused = false;
  for (const text of pending) if (/^\S+ \S+ (tells|joins) /.test(text)) sendText(text);
};

// Sends a message from this page. It stays pending until the server delivers it.
const sendMessage = (words, leaves = false) => {
  me.last = Math.max(Date.now(), me.last + 1);
  me.spoke = Date.now();
  const text = `${new Date(me.last).toISOString()} ${me.name} ${words}`;
  pending.add(text);
  return leaves ? perform(`say ${me.at} ${text}`, true) : sendText(text);
};

const tellRoom = (text) => {
  const words = `tells ${me.room} ${text}`;
  if (isPast) unsaid.push(words);
  // If it is refused, it is sent again later.
  else sendMessage(words);
  chatChanged = true;
};

const join = () => {
  me.joined = Date.now();
  for (const room of me.rooms) sendMessage(`joins ${room}`);
};

const chatLines = {
  delivered: (rest) => {
    const blank = rest.indexOf(" "), text = rest.slice(blank + 1);
    if (pending.delete(text)) resendable.set(text, Date.now());
    // Another tab with the same name has left, which removes this one from its rooms too.
    else if (new RegExp(`^${me.at} \\S+ ${me.name} (quits|leaves|becomes)`, "i").test(rest)) chatLines.up();
    (next ?? rooms).delivered(Number(rest.slice(0, blank)), text, isPast);
  },
  down: (id) => (next ?? rooms).down(Number(id)),
  gap: (rest) => {
    const [server, count] = rest.split(" ");
    if (!isPast) markGap(`${count} messages of server ${server} are missing`);
  },
  // A restarted server does not know who is present. Several often start together.
  up: () => {
    if (!isPast) announces ??= setTimeout(() => {
      announces = null;
      if (!isPast) join();
    }, Math.max(0, me.joined + 1000 - Date.now()));
  },
  // This reply separates replayed events from new ones.
  alive: () => {
    isPast = false;
    failures = 0;
    next.follow(rooms);
    carryNotes(rooms, next);
    [rooms, next] = [next, null];
    const since = continuity.endReplay();
    if (since !== null) markGap(`Reconnected: messages since ${new Date(since).toTimeString().slice(0, 5)} may be missing`);
    const texts = [...resendable.keys(), ...pending].filter((text) => /^\S+ \S+ tells /.test(text));
    pending = new Set(texts);
    resendable.clear();
    refused = false;
    // The joins come first, so that other clients know that the texts may be copies.
    join();
    texts.forEach(sendText);
    unsaid.splice(0).forEach((words) => sendMessage(words));
  },
};

// Connects to a server, or to the next one that is up.
const enter = (server) => {
  stream?.();
  const count = about.servers;
  const order = Array.from({ length: count }, (_, step) => (server + step) % count);
  me.at = order.find((id) => now.servers[id]?.status === "up") ?? server;
  next = new Rooms();
  isPast = true;
  continuity.beginReplay();
  const own = stream = openStream(`client/${me.at}`, (data) => {
    continuity.push(data);
    if (!isPast) for (const [text, at] of resendable) if (at < Date.now() - KEEP) resendable.delete(text);
    // Later replies only show that the server responds.
    if (!isPast && data.startsWith("alive ")) return refused && resend();
    const blank = data.indexOf(" ");
    chatLines[data.slice(0, blank)]?.(data.slice(blank + 1));
    chatChanged = true;
  }, () => {
    failures++;
    isPast = chatChanged = true;
    setTimeout(() => { if (stream === own) enter((me.at + 1) % count); }, 100);
  });
  chatChanged = true;
};

// Returns a text with its web addresses as links.
const linked = (text) => clean(text).split(/(https?:\/\/[^\s<>"']+[^\s<>"'.,;:!?)\]])/).map((part, i) =>
  i % 2 ? make("a", { href: part, target: "_blank", rel: "noopener noreferrer" }, part) : part);

const said = (text) => make("span", { className: "said" }, ...linked(text));

// Shows a name in its colour, which is the same in the terminal.
const person = (name, server) => {
  const shown = make("b", {}, name ?? "program", badge(server));
  const number = [...(name ?? "program").toLowerCase()].reduce((sum, letter) => (7 * sum + letter.charCodeAt(0)) % 5, 0);
  shown.style.color = `var(--name-${number})`;
  return shown;
};

const chatLine = ({ time, name, server, verb, said: text, to, note }) => {
  const clock = make("time", {}, time ? new Date(time).toTimeString().slice(0, 5) : "");
  if (note) return make("li", { className: note }, clock, said(text));
  const action = verb === "tells" && name && text.startsWith("/me ");
  if (verb === "tells" && name && text.startsWith("/notice ")) return make("li", { className: "aside" }, clock, person(name, server), said(text.slice(8)));
  if (verb === "tells" && !action) return make("li", {}, clock, person(name, server), said(text));
  const words = { tells: text?.slice(4), joins: "joined", leaves: "left", becomes: `is now ${to}`, quits: "quit" }[verb];
  const why = verb !== "tells" && text ? [": ", said(text)] : [];
  return make("li", { className: action ? "" : "aside" }, clock, person(name, server), make("span", { className: "said" }, ...(action ? linked(words) : [words]), ...why));
};

const showChat = () => {
  if (!chatChanged) return;
  chatChanged = false;
  rooms.forget();
  const room = rooms.enter(me.room);
  room.unread = 0;
  $("rooms").replaceChildren(...[...rooms.rooms.values()].sort((a, b) => a.name < b.name ? -1 : 1).map(({ name, unread }) => {
    const button = make("button", { type: "button", onclick: () => enterRoom(name) }, name, ...(unread ? [make("em", { title: "unread" }, `${unread}`)] : []));
    button.setAttribute("aria-current", String(name === me.room));
    return make("li", {}, button);
  }));
  const list = $("lines"), follows = list.scrollTop + list.clientHeight > list.scrollHeight - 40;
  showDelivery();
  list.replaceChildren(...room.lines.slice(-300).map(chatLine));
  if (follows) list.scrollTop = list.scrollHeight;
  const people = [...room.people.values()].sort((a, b) => a.name < b.name ? -1 : 1);
  $("people").replaceChildren(...people.map(({ name, server }) => make("li", {}, person(name, server))));
  $("room-name").textContent = me.room;
  if (document.activeElement !== $("entrance")) $("entrance").value = String(me.at);
  $("my-words").setAttribute("aria-label", `Say in ${me.room}`);
};

const enterRoom = (name) => {
  openChat();
  me.room = name;
  if (!me.rooms.has(name)) {
    me.rooms.add(name);
    markEarlierGap(rooms.enter(name));
    sendMessage(`joins ${name}`);
  }
  chatChanged = true;
  $("my-words").focus();
};

const openChat = () => {
  if (stream) return;
  $("my-name").value = me.name;
  $("entrance").replaceChildren(...now.servers.map((_, id) => make("option", { value: id, textContent: `server ${id}` })));
  enter(selected);
};

const closeChat = () => {
  stream();
  stream = null;
  failures = 0;
  isPast = true;
};

const listenChat = () => {
  $("my-name").addEventListener("change", () => changeName($("my-name").value.trim()));
  $("entrance").addEventListener("change", async () => {
    await sendMessage("quits");
    enter(Number($("entrance").value));
  });
  $("join").addEventListener("submit", (event) => {
    event.preventDefault();
    if (joinRoom($("new-room").value)) $("new-room").value = "";
  });
  $("tell").addEventListener("submit", (event) => {
    event.preventDefault();
    const text = $("my-words").value.trimEnd();
    if (!text) return;
    if (!isSaid(text)) return showNotice("A text is at most 4096 bytes, without control characters");
    if (unsaid.length + pending.size >= MAX_UNDELIVERED) return showNotice(`${MAX_UNDELIVERED} messages already wait for a server`);
    $("my-words").value = "";
    handleChatInput(text);
  });
  setInterval(() => { if (stream && !isPast && Date.now() - me.spoke > IDLE) join(); }, 30_000);
  addEventListener("pagehide", () => { if (stream) sendMessage("quits", true); });
};
