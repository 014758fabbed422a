// Shows whether a server answers the chat, and which of the user's messages are undelivered.

/* global $, about, chatChanged:writable, failures, make, me, parseText, pending, said, unsaid */
/* exported MAX_UNDELIVERED, chatChanged, showDelivery */

const MAX_UNDELIVERED = 1000;
// Milliseconds before a sent message counts as undelivered, so that the list does not flicker.
const DELIVERY_TIME = 500;
let deliveryTimer = null;

function showDelivery() {
  const sent = [...pending].map(parseText).filter((message) => message?.verb === "tells");
  const late = sent.filter(({ time }) => failures > 0 || Date.now() - time >= DELIVERY_TIME);
  clearTimeout(deliveryTimer);
  if (late.length < sent.length) deliveryTimer = setTimeout(() => { chatChanged = true; }, DELIVERY_TIME / 5);
  const now = new Date().toISOString();
  const messages = [...late, ...unsaid.map((words) => parseText(`${now} ${me.name} ${words}`)).filter(Boolean)];
  $("undelivered").replaceChildren(...messages.map(({ room, said: text }) =>
    make("li", {}, make("small", {}, `undelivered in ${room}`), said(text))));

  const parts = [];
  if (failures > 0) parts.push(failures < about.servers ? "reconnecting" : "no server answers");
  if (messages.length > 0) parts.push(`${messages.length} undelivered`);
  const status = parts.join(", ");
  // A screen reader announces every assignment.
  if ($("delivery").textContent !== status) $("delivery").textContent = status;
}
