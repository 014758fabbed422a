// Handles what the user types into the chat: a message, or one of the terminal chat's commands.

/* global $, NAME, ROOM, closeChat, enterRoom, me, openChat, rememberName, rooms, sendMessage, showNotice, showReply, tellRoom */
/* exported changeName, handleChatInput, joinRoom */

const CHAT_HELP = [
  "/join ROOM enters a room, and /leave [WHY] leaves this one",
  "/who lists the people here, and /rooms the rooms",
  "/nick NAME changes your name",
  "/me DOES describes what you do",
  "/quit [WHY] leaves the chat",
  "A line that begins with // is sent with a single /",
];

async function changeName(name) {
  if (!NAME.test(name)) {
    showNotice("A name is 1 to 24 letters (a-z), digits, _ or -, and begins with a letter or _");
  } else if (name === me.name || await sendMessage(`becomes ${name}`)) {
    me.name = name;
    $("my-name").value = name;
    rememberName(name);
  }
}

// Enters a room, whose # is optional. Returns whether the name is valid.
function joinRoom(typed) {
  const name = `#${typed.trim().toLowerCase().replace(/^#/, "")}`;
  const isValid = ROOM.test(name);
  if (isValid) enterRoom(name);
  else showNotice("A room is # and 1 to 32 letters (a-z), digits, _ or -");
  return isValid;
}

function leaveRoom(why) {
  if (me.rooms.size === 1) return showReply("This is your last room: /quit leaves the chat");
  sendMessage(`leaves ${me.room} ${why}`.trimEnd());
  me.rooms.delete(me.room);
  enterRoom([...me.rooms].at(-1));
}

function quitChat(why) {
  sendMessage(`quits ${why}`.trimEnd());
  closeChat();
  for (const { people } of rooms.rooms.values()) people.clear();
  showReply("You have left the chat. Send a message to return.");
}

function listPeople() {
  const people = [...rooms.enter(me.room).people.values()];
  const isShared = (name) => people.filter((other) => other.name.toLowerCase() === name.toLowerCase()).length > 1;
  const names = people.map(({ name, server }) => isShared(name) ? `${name}|${server}` : name);
  showReply(`${names.length} here: ${names.sort().join(", ")}`);
}

function listRooms() {
  const occupied = [...rooms.rooms.values()].filter(({ people }) => people.size > 0);
  showReply(`Rooms: ${occupied.map(({ name, people }) => `${name} (${people.size})`).sort().join(", ")}`);
}

function handleChatInput(text) {
  // This reconnects after /quit.
  openChat();
  if (!text.startsWith("/")) return tellRoom(text);
  if (text.startsWith("//")) return tellRoom(text.slice(1));
  const [command] = text.split(" ", 1);
  const argument = text.slice(command.length).trim();
  switch (command) {
    case "/join": case "/j": return joinRoom(argument);
    case "/leave": case "/part": return leaveRoom(argument);
    case "/nick": case "/name": return changeName(argument);
    case "/me": case "/notice": return argument ? tellRoom(text) : showReply(`${command} needs a text`);
    case "/who": return listPeople();
    case "/rooms": return listRooms();
    case "/quit": case "/exit": case "/q": return quitChat(argument);
    case "/help": return CHAT_HELP.forEach(showReply);
    default: return showReply(`Not sent: ${text} (/help lists the commands, and // sends a leading /)`);
  }
}
