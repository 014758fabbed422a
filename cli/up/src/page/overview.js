// The tab "Overview", on which the page of an application opens: what needs an operator, and the latest calls.

/* global $, clean, entityButton, fill, make, poller, query, showRuns, showView */
/* exported offerOverview, refreshOverview */

const isOverviewVisible = () => !$("overview").hidden;

function listProblems(type, keys, more, describe) {
  const items = keys.map(([key, detail]) =>
    make("li", {}, entityButton(type, key, key, `${type} ${key} ${detail}`), " ", describe(detail)));
  return more ? [...items, make("li", {}, "and more")] : items;
}

function describeType({ type, stuck, dead, error }) {
  const problems = error ? [make("li", {}, clean(error))] : [
    ...listProblems(type, stuck.keys, stuck.more, (status) => `is stuck: ${status}`),
    ...listProblems(type, dead.keys, dead.more, (count) => `has ${count} dead letter${count === "1" ? "" : "s"}`),
  ];
  const list = problems.length ? make("ul", { className: "failure" }, ...problems) : make("p", {}, "No problem");
  return make("li", {}, make("h3", {}, clean(type)), list);
}

const refreshProblems = poller(isOverviewVisible, "overview-error", async (signal) => {
  const types = await query("entities/overview", {}, signal);
  const isWell = ({ stuck, dead, error }) => !error && stuck.keys.length + dead.keys.length === 0;
  fill("problems", types, () => types.toSorted((a, b) => isWell(a) - isWell(b)).map(describeType));
});

const refreshLatest = poller(isOverviewVisible, "latest-error", async (signal) => {
  showRuns("latest", await query("entities/recent", { type: "", key: "", trace: "" }, signal), true);
});

function refreshOverview() {
  refreshProblems();
  refreshLatest();
}

// Opens the tab when it is first offered, if the grid is known to have entities and the user has not begun elsewhere.
function offerOverview(hasEntities) {
  if (!$("tab-overview").hidden) return;
  $("tab-overview").hidden = false;
  if (hasEntities && !navigator.userActivation?.hasBeenActive) showView("overview");
}
