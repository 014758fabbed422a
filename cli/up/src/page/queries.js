// Fetches what is too large for the stream of frames, or differs from one browser tab to the next.

/* global $, clean */
/* exported poller, query */

const POLL_MS = 1000;

// Sends a query to the page's web server, and returns its JSON answer. Throws an error for the user.
async function query(name, parameters, signal) {
  const request = { method: "POST", body: JSON.stringify(parameters), signal };
  const response = await fetch(`query/${name}`, request).catch(() => null);
  if (!response) throw new Error("The grid does not respond. Is it still running?");
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

// Returns a function that runs `load(signal)` at once, and repeats it for as long as `isWanted()`.
// Each call aborts the run before it, so a late answer never replaces a newer one. The element
// `errorId` shows why the last run failed.
function poller(isWanted, errorId, load) {
  let running = null;
  let timer = 0;
  return async function poll() {
    running?.abort();
    clearTimeout(timer);
    if (!isWanted()) return;
    running = new AbortController();
    const { signal } = running;
    const failure = document.hidden ? "" : await load(signal).then(() => "", (error) => clean(error.message));
    if (signal.aborted) return;
    if ($(errorId).textContent !== failure) $(errorId).textContent = failure;
    timer = setTimeout(poll, POLL_MS);
  };
}
