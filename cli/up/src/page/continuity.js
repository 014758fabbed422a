// Decides whether a server's replay covers the time for which the chat was disconnected.
// cli/rooms/src/continuity.rs explains the rule. The page shows every replayed message of a program,
// so it does not need to count those.

/* global KNOWN, parseText */
/* exported Continuity */

class Continuity {
  // The entries of the last connection whose replay was completed, and those of the replay in
  // progress. Each list keeps its latest KNOWN entries.
  #received = [];
  #replay = null;
  // The time of the last line on that connection.
  #liveAt = null;

  beginReplay() {
    this.#replay = [];
  }

  // Records a line from the server.
  push(line) {
    if (!this.#replay) this.#liveAt = Date.now();
    const entries = this.#replay ?? this.#received;
    const [kind, server] = line.split(" ", 2);
    const message = kind === "delivered" && parseText(line.slice(`${kind} ${server} `.length));
    if (message) entries.push({ kind: message.verb, id: `${server} ${message.time} ${message.name} ${message.verb}` });
    else if (kind === "up" || kind === "gap") entries.push({ kind });
    if (entries.length > KNOWN) entries.shift();
  }

  // Ends the replay. Returns the time since which messages may be missing, or null.
  endReplay() {
    const known = new Set(this.#received.map(({ id }) => id));
    let hasAnchor = false;
    let mayBeResent = false;
    for (const { kind, id } of this.#replay) {
      if (kind === "gap") hasAnchor = false;
      if (kind === "up") mayBeResent = true;
      if (kind === "joins") mayBeResent = !known.has(id);
      if ((kind === "joins" || kind === "tells") && known.has(id) && !mayBeResent) hasAnchor = true;
    }
    const since = hasAnchor ? null : this.#liveAt;
    this.#received = this.#replay;
    this.#replay = null;
    this.#liveAt = Date.now();
    return since;
  }
}
