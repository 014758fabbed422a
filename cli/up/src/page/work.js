// Shows what the selected entity waits for, and its dead letters.

/* global $, clean, fill, make, makeTable */
/* exported showWork */

const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000]];

function roughly(millis) {
  const [unit, size] = UNITS.find(([, length]) => millis >= 2 * length) ?? ["s", 1000];
  return `${Math.round(millis / size)} ${unit}`;
}

function dueTime({ date, due }) {
  if (date !== null) return new Date(date).toLocaleString([], { dateStyle: "medium", timeStyle: "long", hour12: false });
  if (due === null) return "";
  return due < 0 ? `for ${roughly(-due)}` : `in ${roughly(due)}`;
}

function showTable(id, heads, rows) {
  $(id).parentElement.hidden = rows.length === 0;
  fill(id, rows, () => [makeTable(heads, rows.map((cells) => cells.map(clean)))]);
}

function showWork({ pending, letters, maps }) {
  const waits = pending.map((work) => [work.name, work.kind, work.target, dueTime(work), work.detail]);
  showTable("entity-work", ["Name", "Kind", "Calls", "When", "Detail"], waits);
  const failures = letters.map(({ number, age, origin, call, error }) =>
    [String(number), `${roughly(age)} ago`, call, origin, error]);
  showTable("entity-letters", ["Number", "Failed", "Call", "From", "Error"], failures);
  fill("entity-maps", maps, () => maps.map(([name, count]) => make("p", {}, `The map ${clean(name)} has ${count} items.`)));
}
