import { call, find, subscribe } from "/chatroom.js";

const $ = (id) => document.getElementById(id);
const user = document.cookie.match(/(?:^|; )login=([a-z0-9]+)\./)?.[1];
const isManager = user === "manager";
const rows = new Map();

function showError(error) {
  if (error.code === "forbidden") setLogin("");
  $("error").textContent = error.message;
}

// A call's arguments are stored, so the password goes into a header.
async function logIn(name, password) {
  const credentials = btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)));
  const challenge = await call("User", name, "challenge");
  return call("User", name, "login", challenge, { headers: { Authorization: `Basic ${credentials}` } });
}

function setLogin(token) {
  document.cookie = `login=${token}; SameSite=Strict; Path=/`;
  location.reload();
}

// Runs `refresh` now and after each event of an entity. Subscribing comes first, so that no change is missed.
function follow(type, key, refresh) {
  let latest = Promise.resolve();
  const again = () => (latest = latest.then(refresh).catch(showError));
  subscribe(type, key, again, { after: "now", onStatus: (status) => status === "connected" && again(), onError: showError });
}

function button(text, key, handler, args) {
  const onclick = () => call("Order", key, handler, args).catch(showError);
  return Object.assign(document.createElement("button"), { textContent: text, onclick });
}

async function showOrder(key, row) {
  const [status, item, total] = await call("Order", key, "get");
  const [name, price, state, actions] = row.children;
  name.textContent = item;
  price.textContent = total;
  state.textContent = status;
  actions.replaceChildren();
  if (isManager && status === "approving") {
    actions.append(button("Approve", key, "decide", { approve: true }), button("Reject", key, "decide", { approve: false }));
  } else if (status === "approving" || status === "charging") {
    actions.append(button("Cancel", key, "cancel"));
  }
}

async function showOrders() {
  const { keys } = await find("Order", { ...(isManager ? { status: "approving" } : { owner: user }), sort: "-placed", limit: 50 });
  for (const key of keys.reverse().filter((found) => !rows.has(found))) {
    const row = $("order").content.firstElementChild.cloneNode(true);
    rows.set(key, row);
    $("orders").prepend(row);
    follow("Order", key, () => showOrder(key, row));
  }
}

async function showReport() {
  const days = await call("Sales", "all", "last_week");
  $("days").replaceChildren(...days.map((day) => Object.assign(document.createElement("li"), { textContent: day.join(": ") })));
}

$("login").onsubmit = (event) => {
  event.preventDefault();
  logIn($("name").value, $("password").value).then(setLogin, showError);
};
$("logout").onclick = () => setLogin("");
$("items").onclick = ({ target }) => {
  const id = crypto.getRandomValues(new Uint32Array(2)).join("");
  if (target.value) call("Order", `${user}/${id}`, "place", { item: target.value }).catch(showError);
};

$("login").hidden = Boolean(user);
$("shop").hidden = $("logout").hidden = !user;
$("logout").textContent = `Log out ${user}`;
$("report").hidden = !isManager;
$("items").hidden = isManager;
if (isManager) $("title").textContent = "To approve";
if (isManager) follow("Sales", "all", showReport);
if (user) follow("User", user, showOrders);
