// Remembers the user's name in the chat.
//
// Each run of `chatroom up` takes a new port, and with it a new localStorage, so the name is kept in a
// cookie, which all ports share. A tab prefers its own name, so that two tabs can be two people.

/* global NAME */
/* exported recallName, rememberName */

const NAME_KEY = "chatroom-name";
const NAME_LIFETIME_SECONDS = 365 * 24 * 60 * 60;

// Returns the remembered name, or undefined.
function recallName() {
  try {
    const cookie = document.cookie.split("; ").find((pair) => pair.startsWith(`${NAME_KEY}=`));
    return [sessionStorage.getItem(NAME_KEY), cookie?.slice(NAME_KEY.length + 1)].find((name) => name && NAME.test(name));
  } catch {
    // The browser blocks site data.
    return undefined;
  }
}

function rememberName(name) {
  try {
    document.cookie = `${NAME_KEY}=${name}; Path=/; Max-Age=${NAME_LIFETIME_SECONDS}; SameSite=Strict`;
    sessionStorage.setItem(NAME_KEY, name);
  } catch {
    // The browser blocks site data, so the name lasts until the page is reloaded.
  }
}
