// The filter for requests. Frames carry only a sample of a busy grid's requests, so the page's web
// server does the search, among all that it has kept.

/* global $, changed:writable, poller, query, shown */
/* exported appliedFilter, changed, listenFilter, matchingRequests */

// The newest requests that match `appliedFilter`, or null without a filter.
let matchingRequests = null;
let appliedFilter = "";

const requestFilter = () => $("request-filter").value.trim();

function showMatches(requests) {
  matchingRequests = requests;
  appliedFilter = requestFilter();
  $("waiting").hidden = requests !== null;
  $("no-requests").hidden = requests?.length !== 0;
  changed = true;
}

const refreshMatches = poller(requestFilter, "filter-error", async (signal) => {
  if (!$("composed").hidden) showMatches(await query("requests", { filter: requestFilter(), until: shown.t }, signal));
});

function listenFilter() {
  $("request-filter").addEventListener("input", () => {
    $("filter-error").textContent = "";
    if (!requestFilter()) showMatches(null);
    refreshMatches();
  });
}
