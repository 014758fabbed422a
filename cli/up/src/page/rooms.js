// People and rooms in the texts of the chat, as specified in docs/reference/wire-protocol.md.

const NAME = /^[A-Za-z_][A-Za-z0-9_-]{0,23}$/, ROOM = /^#[a-z0-9_-]{1,32}$/;
const LOBBY = "#lobby";
// The maximum number of lines per room, and of remembered texts, which prevent duplicates.
const LINES = 1000, KNOWN = 20_000;
// Milliseconds without a message after which a person counts as gone.
const SILENT = 30 * 60_000;

const isSaid = (text) => text.length > 0 && new TextEncoder().encode(text).length <= 4096 && !/[\u0000-\u001f\u007f-\u009f]| $/.test(text);

// Parses a text. Returns null if a program broadcast it.
const parseText = (text) => {
  const found = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z) ([^ ]+) ([a-z]+)(?: ([^]*))?$/.exec(text);
  if (!found) return null;
  const [, stamp, name, verb, rest] = found, time = Date.parse(stamp);
  if (!NAME.test(name) || Number.isNaN(time) || new Date(time).toISOString() !== stamp) return null;
  const whole = (more) => ({ time, name, verb, ...more });
  const blank = rest?.indexOf(" ") ?? -1, room = blank < 0 ? rest : rest.slice(0, blank), said = blank < 0 ? undefined : rest.slice(blank + 1);
  const isRoom = room !== undefined && ROOM.test(room);
  if (verb === "tells") return isRoom && said !== undefined && isSaid(said) ? whole({ room, said }) : null;
  if (verb === "joins") return isRoom && said === undefined ? whole({ room }) : null;
  if (verb === "leaves") return !isRoom ? null : said === undefined ? whole({ room }) : isSaid(said) ? whole({ room, said }) : null;
  if (verb === "becomes") return rest !== undefined && NAME.test(rest) ? whole({ to: rest }) : null;
  if (verb === "quits") return rest === undefined ? whole({}) : isSaid(rest) ? whole({ said: rest }) : null;
  return null;
};

// Returns what a log shows of a text: of what people say, neither the time nor the room.
const brief = (text) => {
  const message = parseText(text.trimEnd());
  if (!message) return text;
  const { name, verb, room, said, to } = message;
  if (verb !== "tells") return [name, verb, to ?? room].filter(Boolean).join(" ");
  return said.startsWith("/me ") ? `* ${name} ${said.slice(4)}` : `${name}: ${said}`;
};

// The rooms according to one server's log, and to those of earlier servers as far as it lacks them.
class Rooms {
  constructor() {
    this.rooms = new Map();
    this.known = new Set();
    this.enter(LOBBY);
  }

  // Continues the rooms of an earlier server, after the replay of this one's log. That may have begun
  // earlier or later, and may lack the last texts.
  follow(earlier) {
    const key = ({ server, time, name, verb, said }) => name === null ? `${server} ${said}` : `${time} ${name} ${verb}`;
    const isText = ({ verb }) => verb === "tells";
    for (const room of this.rooms.values()) room.unread = 0;
    for (const { name, lines, unread } of earlier.rooms.values()) {
      const room = this.enter(name), has = new Set(room.lines.map(key)), had = new Set(lines.filter(isText).map(key));
      const common = lines.findIndex((line) => has.has(key(line))), begin = common < 0 ? lines.length : common;
      const last = room.lines.findLastIndex((line) => had.has(key(line)));
      room.unread = unread + (had.size ? room.lines.slice(last + 1).filter(isText).length : 0);
      const missing = lines.slice(begin).filter((line) => isText(line) && !has.has(key(line)));
      room.lines = [...lines.slice(0, begin), ...room.lines, ...missing].slice(-LINES);
    }
    this.known = new Set([...earlier.known, ...this.known].slice(-KNOWN));
  }

  enter(name) {
    if (!this.rooms.has(name)) this.rooms.set(name, { name, lines: [], unread: 0, people: new Map() });
    return this.rooms.get(name);
  }

  add(room, line) {
    room.lines.push(line);
    if (room.lines.length > LINES) room.lines.shift();
    room.unread += line.verb === "tells" ? 1 : 0;
  }

  // Removes a person from rooms, and adds a line with the reason there.
  remove(person, rooms, line) {
    for (const room of rooms) if (room.people.delete(person)) this.add(room, line);
  }

  delivered(server, text, isPast) {
    const message = parseText(text);
    if (!message) return this.add(this.enter(LOBBY), { server, name: null, verb: "tells", said: text });
    const line = { ...message, server }, person = `${server} ${message.name.toLowerCase()}`;
    if (message.verb === "tells") {
      if (this.known.has(text)) return;
      this.known.add(text);
      if (this.known.size > KNOWN) this.known.delete(this.known.values().next().value);
    }
    const here = { server, name: message.name, seen: isPast ? Math.min(message.time, Date.now()) : Date.now() };
    // Whoever speaks in one room is still in the others.
    for (const { people } of this.rooms.values()) if (people.has(person)) people.get(person).seen = here.seen;
    if (message.verb === "tells" || message.verb === "joins") {
      const room = this.enter(message.room), knew = room.people.has(person);
      room.people.set(person, here);
      if (message.verb === "tells" || !knew) this.add(room, line);
    } else if (message.verb === "leaves") {
      this.remove(person, [this.enter(message.room)], line);
    } else if (message.verb === "quits") {
      this.remove(person, this.rooms.values(), line);
    } else {
      for (const room of this.rooms.values()) {
        if (!room.people.delete(person)) continue;
        room.people.set(`${server} ${message.to.toLowerCase()}`, { ...here, name: message.to });
        this.add(room, line);
      }
    }
  }

  // Removes the people of a server that went down.
  down(server) {
    for (const room of this.rooms.values()) {
      for (const [person, { server: at, name }] of room.people) {
        if (at === server) this.remove(person, [room], { server, name, verb: "quits", said: `server ${server} is down`, time: Date.now() });
      }
    }
  }

  forget() {
    for (const room of this.rooms.values()) {
      for (const [person, { seen }] of room.people) if (Date.now() - seen > SILENT) room.people.delete(person);
    }
  }
}
