// Shows the recent calls of entities, and a chain of calls that share a trace.

/* global $, clean, fill, make, openEntity, poller, query */
/* exported entityButton, makeTable, showRuns, timeOfDay */

// The trace whose chain the dialog shows.
let shownTrace = "";

const timeOfDay = (date) => (date ? new Date(date).toLocaleTimeString([], { hour12: false }) : "");

function makeTable(heads, rows) {
  const head = make("tr", {}, ...heads.map((text) => make("th", { scope: "col" }, text)));
  const body = rows.map((cells) => make("tr", {}, ...cells.map((cell) => make("td", {}, cell))));
  return make("table", {}, make("thead", {}, head), make("tbody", {}, ...body));
}

// `fill` gives the focus back to the element with the same `data-key`.
function makeButton(text, identity, onclick) {
  const button = make("button", { type: "button", className: "link", onclick }, clean(text));
  button.dataset.key = identity;
  return button;
}

function entityButton(type, key, text, identity = `${type} ${key}`) {
  return makeButton(text, `entity ${identity}`, () => {
    $("chain-dialog").close();
    openEntity({ type, key });
  });
}

// A task's key is the name of its function, which its type and its call repeat.
const nameOf = ({ origin, type, key }) => (origin === "task" ? "task" : `${type} ${key}`);

function outcomeOf({ code, reason }) {
  const className = code === "ok" || code === "defer" ? "" : "failure";
  return make("span", { className }, clean(reason ? `${code}: ${reason}` : code));
}

function showRuns(id, runs, namesEntities) {
  const row = (run, index) => [
    timeOfDay(run.date),
    ...(namesEntities ? [entityButton(run.type, run.key, nameOf(run), `${id} ${index}`)] : []),
    run.trace ? makeButton(run.handler, `${id} ${index}`, () => openChain(run.trace)) : clean(run.handler),
    clean(run.caller ? `${run.origin} (${run.caller})` : run.origin),
    outcomeOf(run),
  ];
  const heads = ["Time", ...(namesEntities ? ["Entity"] : []), "Call", "From", "Result"];
  fill(id, runs, () => [runs.length ? makeTable(heads, runs.map(row)) : make("p", {}, "None yet.")]);
}

// Returns the runs so that each follows the one that caused it, and each with its depth. A run whose
// cause is no longer remembered is a root.
function inCausalOrder(runs) {
  const left = new Set(runs.toSorted((a, b) => a.date - b.date));
  const spans = new Set(runs.map((run) => run.span));
  const ordered = [];
  const visit = (run, depth) => {
    if (!left.delete(run)) return;
    ordered.push([run, depth]);
    // The attempts at one call share a span, and only the last one has caused anything.
    if ([...left].some((other) => other.span === run.span)) return;
    for (const next of [...left]) if (next.parent === run.span) visit(next, depth + 1);
  };
  for (const run of [...left]) if (!spans.has(run.parent)) visit(run, 0);
  for (const run of [...left]) visit(run, 0);
  return ordered;
}

function showChain(runs) {
  const begin = Math.min(...runs.map((run) => run.date));
  const row = ([run, depth], index) => {
    const call = make("div", { className: depth ? "caused" : "" },
      entityButton(run.type, run.key, nameOf(run), `chain ${index}`), ` ${clean(run.handler)}`);
    call.style.marginLeft = `${Math.min(depth, 12)}em`;
    return [call, run.origin, `${((run.date - begin) / 1000).toFixed(2)} s`, `${run.duration} ms`, outcomeOf(run)];
  };
  fill("chain", runs, () => [makeTable(["Call", "From", "Began", "Took", "Result"], inCausalOrder(runs).map(row))]);
}

const refreshChain = poller(() => $("chain-dialog").open, "chain-error", async (signal) => {
  showChain(await query("entities/recent", { type: "", key: "", trace: shownTrace }, signal));
});

function openChain(trace) {
  shownTrace = trace;
  $("chain-trace").textContent = clean(trace);
  showChain([]);
  $("chain-dialog").showModal();
  refreshChain();
}
