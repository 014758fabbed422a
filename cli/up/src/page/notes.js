// Notes are lines of the chat that only this page shows: replies to commands, and marks of gaps.
// They count towards a room's limit of LINES.

/* global $, LINES, chatChanged:writable, me, rooms */
/* exported carryNotes, chatChanged, markEarlierGap, markGap, showReply */

let latestGap = null;

function showReply(text) {
  rooms.add(rooms.enter(me.room), { time: Date.now(), note: "aside", said: text });
  $("lines").scrollTop = $("lines").scrollHeight;
  chatChanged = true;
}

// Marks a gap in all rooms, because the missing messages could belong to any of them.
function markGap(text) {
  latestGap = { time: Date.now(), note: "gap", said: text };
  for (const room of rooms.rooms.values()) rooms.add(room, latestGap);
}

// Marks the latest gap in a room that the page did not know at the time.
function markEarlierGap({ lines }) {
  if (latestGap && lines.length < LINES && !lines.includes(latestGap)) lines.unshift(latestGap);
}

// A replay replaces the lines of each room. This puts each note back after the line that it followed.
function carryNotes(earlier, later) {
  const isSame = (a, b) => a.time === b.time && a.name === b.name && a.verb === b.verb && a.said === b.said;
  for (const { name, lines } of earlier.rooms.values()) {
    if (!lines.some((line) => line.note)) continue;
    const room = later.enter(name);
    let position = 0;
    for (const line of lines) {
      const found = room.lines.findIndex((other, index) => index >= position && isSame(line, other));
      if (found >= 0) position = found + 1;
      else if (line.note) room.lines.splice(position++, 0, line);
    }
    room.lines = room.lines.slice(-LINES);
  }
}
