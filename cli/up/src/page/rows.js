// Aligns the servers' logs, so that each message has one row.

/* global TAIL, about */
/* exported alignLogs */

// Returns whether a log is known to lack a message that `holder` has. The page has only the end of each
// log, so the message could also be in the part before that.
function lacks(log, holder, id) {
  if (log.length === log.ids.length || holder.length - log.length >= TAIL) return true;
  return holder.ids.slice(0, holder.ids.indexOf(id)).some((earlier) => log.ids.includes(earlier));
}

// Returns the last `count` rows for each of these servers, as ids with their marks. Messages get their
// ids in the order in which they first appear in any log, which is the order of the rows.
function alignLogs(state, servers, count) {
  const holders = new Map(state.logs.flatMap((log) => log.ids.map((id) => [id, log])));
  const ids = [...holders.keys()].sort((a, b) => a - b).slice(-count);
  return servers.map((server) => {
    const log = state.logs[server];
    const marks = new Map();
    let latest = -1;
    for (const id of log.ids) {
      marks.set(id, id < latest ? "reordered" : "");
      latest = Math.max(latest, id);
    }
    const isKnown = state.servers[server].status !== "down" && !about.unrecorded.includes(server);
    const absence = (id) => isKnown && lacks(log, holders.get(id), id) ? "missing" : "unknown";
    return ids.map((id) => ({ id, mark: marks.get(id) ?? absence(id) }));
  });
}
