// The page of one chat room. It calls the handler `say` of rooms.py, and shows the room's events.

import { call, subscribe } from "/chatroom.js";

// Older messages leave the page, so that it can stay open for days.
const MAX_SHOWN = 1000;

const $ = (id) => document.getElementById(id);
const room = new URLSearchParams(location.search).get("room") || "lobby";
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

// Shows the retained history, and then each new message.
function follow() {
  $("messages").replaceChildren();
  // After a long absence, the next message may no longer be retained.
  const onError = ({ code, message }) => (code === "expired" ? follow() : ($("error").textContent = message));
  subscribe("Room", room, showMessage, { onStatus: showStatus, onError });
}

function onRetry() {
  $("error").textContent = "The server is unavailable. Your message will be sent when it is back.";
}

async function send(event) {
  event.preventDefault();
  sessionStorage.setItem("name", $("name").value);
  $("send").disabled = $("text").readOnly = true;
  try {
    await call("Room", room, "say", { name: $("name").value, text: $("text").value }, { onRetry });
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
follow();
