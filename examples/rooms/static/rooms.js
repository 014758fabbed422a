// The page of one chat room. It calls the handler `say` of rooms.py, and shows the room's events.

const RETRY_MS = 1000;
// Older messages leave the page, so that it can stay open for days.
const MAX_SHOWN = 1000;

const $ = (id) => document.getElementById(id);
const room = new URLSearchParams(location.search).get("room") || "lobby";
const entity = `/Room/${encodeURIComponent(room)}`;
const dates = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "short" });

function showMessage({ name, text, time }) {
  const item = $("message").content.firstElementChild.cloneNode(true);
  item.classList.toggle("own", name === $("name").value);
  item.querySelector("bdi").textContent = name;
  item.querySelector("time").textContent = dates.format(time * 1000);
  item.querySelector("p").textContent = text;
  $("messages").append(item);
  if ($("messages").childElementCount > MAX_SHOWN) $("messages").firstElementChild.remove();
}

function showStatus(status) {
  $("status").textContent = status;
  $("status").className = status;
}

// Shows the retained history, and then each new message. The stream takes one of the six connections
// that a browser opens to an HTTP/1.1 server, so more than five tabs need a proxy with HTTP/2.
function subscribe() {
  const events = new EventSource(`${entity}/events?after=0`);
  events.addEventListener("open", () => $("messages").replaceChildren(), { once: true });
  events.addEventListener("open", () => showStatus("connected"));
  events.addEventListener("message", ({ data }) => showMessage(JSON.parse(data)));
  events.addEventListener("error", () => {
    showStatus("reconnecting");
    // After a lost connection the browser resumes at its last event. After an HTTP error it gives up.
    if (events.readyState === EventSource.CLOSED) setTimeout(subscribe, RETRY_MS);
  });
}

// Calls a handler, and retries through outages. The idempotency key makes all attempts one call.
async function call(handler, args) {
  const key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  const headers = { "Content-Type": "application/json", "Idempotency-Key": key };
  const request = { method: "POST", headers, body: JSON.stringify(args) };
  for (;;) {
    const response = await fetch(`${entity}/${handler}`, request).catch(() => null);
    if (response?.ok) return;
    if (response && ![502, 503, 504].includes(response.status)) throw new Error((await response.json()).message);
    $("error").textContent = "The server is unavailable. Your message will be sent when it is back.";
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

async function send(event) {
  event.preventDefault();
  sessionStorage.setItem("name", $("name").value);
  $("send").disabled = $("text").readOnly = true;
  try {
    await call("say", { name: $("name").value, text: $("text").value });
    $("text").value = $("error").textContent = "";
  } catch (error) {
    $("error").textContent = error.message;
  }
  $("send").disabled = $("text").readOnly = false;
  $("text").focus();
}

document.title = $("title").textContent = `#${room}`;
$("name").value = sessionStorage.getItem("name") ?? "";
$($("name").value ? "text" : "name").focus();
$("say").addEventListener("submit", send);
subscribe();
