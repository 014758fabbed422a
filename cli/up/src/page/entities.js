// The tab "Entities": the keys of a type, one entity's state, and the repair of its stuck call.
// It polls the grid while it is visible, so it always shows the present, unlike the timeline's tabs.

/* global $, clean, fill, make, may, offerOverview, poller, query, showNotice, showRuns, showView, showWork */
/* exported listenEntities, openEntity, refreshEntities, showEntitiesTab */

// Deeper levels of a state are not indented further, which bounds the size of the text.
const MAX_INDENT = 16;
const STUCK_STATUSES = {
  parked: "This call has crashed a worker three times. Later calls wait behind it.",
  retrying: "This call cannot run yet. It is retried automatically, and later calls wait behind it.",
};

// The key after which each visited page begins. The last one belongs to the page on display.
let pageStarts = [""];
// The key after which the next page begins, or null on the last page.
let nextPageStart = null;
// The selected entity as { type, key }, or null.
let selectedEntity = null;

// Indents compact JSON as text, because parsing it would round integers above 2^53.
function indentJson(json) {
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.max(0, Math.min(depth, MAX_INDENT)))}`;
  return clean(json).replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]/g, (token) => {
    if (token.length > 1) return token;
    if (token === ":") return ": ";
    if (token === ",") return token + lineBreak();
    const opens = token === "{" || token === "[";
    depth += opens ? 1 : -1;
    return opens ? token + lineBreak() : lineBreak() + token;
  });
}

// Leaves unchanged text alone, so that a selection in it survives polling.
function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

function showEntityTypes(types) {
  const chosen = $("entity-type").value;
  if (!fill("entity-type", types, () => types.map((type) => new Option(type)))) return;
  if (types.includes(chosen)) $("entity-type").value = chosen;
  else turnToPage([""]);
}

// Updates the rows in place. Replacing them would lose the focus, or a click, whenever a state changes.
function showEntityKeys(type, { keys, more }) {
  const list = $("entity-keys");
  while (list.childElementCount > keys.length) list.lastElementChild.remove();
  while (list.childElementCount < keys.length) {
    list.append(make("li", {}, make("button", { type: "button" }, make("bdi"), make("code"))));
  }
  keys.forEach(([key, detail], index) => {
    const row = list.children[index].firstElementChild;
    row.firstElementChild.textContent = clean(key);
    row.lastElementChild.textContent = clean(detail);
    row.ariaPressed = String(selectedEntity?.type === type && selectedEntity.key === key);
    row.onclick = () => selectEntity({ type, key });
  });
  nextPageStart = more ? keys.at(-1)[0] : null;
  $("keys-next").disabled = !more;
  $("keys-previous").disabled = pageStarts.length === 1;
  setText("keys-page", `Page ${pageStarts.length}`);
  $("no-keys").hidden = keys.length > 0;
}

function showEntity(summary) {
  const isStuck = summary.status in STUCK_STATUSES;
  $("entity-summary").hidden = false;
  for (const field of ["status", "calls", "timers", "deferred", "event", "reason"]) {
    setText(`entity-${field}`, clean(String(summary[field])));
  }
  setText("entity-state", summary.state === null ? "This key has no state." : indentJson(summary.state));
  showWork(summary);
  setText("entity-call", clean(`${summary.handler}(${summary.arguments})`));
  setText("entity-advice", STUCK_STATUSES[summary.status] ?? "");
  $("oldest-call").hidden = !summary.handler;
  $("entity-summary").classList.toggle("stuck", isStuck);
  $("repair").hidden = !isStuck || !may("repair");
  $("repair-forbidden").hidden = !isStuck || may("repair");
  // Somebody else has repaired the call that the dialog asks about.
  if (!isStuck || $("skip-call").textContent !== $("entity-call").textContent) $("skip-dialog").close();
}

const areEntitiesVisible = () => !$("entities").hidden;

const refreshKeys = poller(areEntitiesVisible, "keys-error", async (signal) => {
  const type = $("entity-type").value;
  const request = { type, filter: $("entity-filter").value, after: pageStarts.at(-1) };
  showEntityKeys(type, type ? await query("entities/keys", request, signal) : { keys: [], more: false });
});

const refreshTypes = poller(areEntitiesVisible, "types-error", async (signal) => {
  showEntityTypes(await query("entities/types", {}, signal));
});

const refreshSelected = poller(() => areEntitiesVisible() && selectedEntity, "entity-error", async (signal) => {
  showEntity(await query("entities/show", selectedEntity, signal));
});

const refreshRuns = poller(() => areEntitiesVisible() && selectedEntity, "runs-error", async (signal) => {
  showRuns("entity-runs", await query("entities/recent", { ...selectedEntity, trace: "" }, signal), false);
});

// The parts load separately, so that an unavailable shard blocks only those that need it.
function refreshEntities() {
  refreshTypes();
  refreshKeys();
  refreshSelected();
  refreshRuns();
}

function turnToPage(starts) {
  pageStarts = starts;
  nextPageStart = null;
  $("entity-keys").replaceChildren();
  refreshKeys();
}

function selectEntity(entity) {
  selectedEntity = entity;
  setText("entity-name", clean(`${entity.type} ${entity.key}`));
  $("entity-summary").hidden = true;
  showRuns("entity-runs", [], false);
  refreshKeys();
  refreshSelected();
  refreshRuns();
}

// Switches to this tab from another, with an entity selected.
function openEntity(entity) {
  // The types may not have been listed yet.
  if (![...$("entity-type").options].some(({ value }) => value === entity.type)) $("entity-type").add(new Option(entity.type));
  $("entity-type").value = entity.type;
  showView("entities");
  turnToPage([""]);
  selectEntity(entity);
}

async function repairEntity(verb, outcome) {
  // A second click could skip the next call too.
  $("repair").disabled = true;
  try {
    await query(`entities/${verb}`, selectedEntity);
    showNotice(outcome, "hint");
  } catch (error) {
    showNotice(error.message);
  }
  $("repair").disabled = false;
  refreshEntities();
}

// Offers the tabs once the placement table has an entity type, or if this page may not read that table.
function showEntitiesTab(table) {
  if (!table.refusal && !table.agents?.some(({ type }) => type === "entity")) return;
  $("tab-entities").hidden = false;
  offerOverview(!table.refusal);
}

function listenEntities() {
  for (const id of ["entity-type", "entity-filter"]) $(id).addEventListener("change", () => turnToPage([""]));
  $("keys-previous").addEventListener("click", () => pageStarts.length > 1 && turnToPage(pageStarts.slice(0, -1)));
  $("keys-next").addEventListener("click", () => nextPageStart !== null && turnToPage([...pageStarts, nextPageStart]));
  $("entity-find").addEventListener("submit", (event) => {
    event.preventDefault();
    selectEntity({ type: $("entity-type").value, key: $("entity-key").value });
  });
  $("retry").addEventListener("click", () => repairEntity("retry", "The call runs again."));
  $("skip").addEventListener("click", () => {
    setText("skip-call", $("entity-call").textContent);
    $("skip-dialog").showModal();
  });
  $("skip-confirm").addEventListener("click", () => repairEntity("skip", "The call was skipped."));
}
