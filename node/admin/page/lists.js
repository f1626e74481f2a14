// The filter, and long lists of which only the first rows are shown. So the size of the page does not depend on the
// size of the configuration.
import { byId, text } from "./dom.js";
import { count } from "./format.js";

const collapsedRows = 5;
const maxProblemRows = 10;
const step = 100;
const extraRows = new Map(); // by the ID of a list

/** Draws the page again with the latest state. */
export const redraw = () => document.dispatchEvent(new Event("redraw"));

export function setFilter(value) {
  byId("filter").value = value;
  redraw();
}

/**
 * Returns the items to show, and updates the line below the list. texts(item) is what the filter searches.
 * rank(item) sorts the items, and is negative for those with a problem. Items for which isNotable is true are always shown.
 */
export function visible(id, items, texts, rank = () => 0, isNotable = () => false) {
  const words = byId("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = (item) => words.every((word) => texts(item).join(" ").toLowerCase().includes(word));
  const found = items.filter(matches).sort((a, b) => rank(a) - rank(b));
  const problems = found.filter((item) => rank(item) < 0).length;
  const first = new Set(found.filter((item, i) => isNotable(item) || i < Math.min(problems, maxProblemRows)));
  const size = Math.max(collapsedRows, first.size) + (extraRows.get(id) ?? 0);
  const chosen = new Set([...first, ...found.filter((item) => !first.has(item))].slice(0, size));
  const shown = found.filter((item) => chosen.has(item));
  const hiddenProblems = found.filter((item) => rank(item) < 0 && !chosen.has(item)).length;
  const rest = found.length - shown.length;

  const footer = byId(`${id}-more`);
  const [label, more, fewer] = footer.children;
  footer.hidden = shown.length === items.length && items.length > 0 && !extraRows.has(id);
  text(label, items.length === 0 ? "None." : [
    words.length > 0 && `${count(found.length)} of ${count(items.length)} match the filter.`,
    rest > 0 && `${count(rest)} more${hiddenProblems > 0 ? `, ${count(hiddenProblems)} with problems` : footer.dataset.rest ?? ""}.`,
  ].filter(Boolean).join(" "));
  text(more, rest > step ? `Show ${step} more` : "Show all");
  more.hidden = rest === 0;
  more.onclick = () => { extraRows.set(id, (extraRows.get(id) ?? 0) + step); redraw(); };
  fewer.hidden = !extraRows.has(id);
  fewer.onclick = () => { extraRows.delete(id); redraw(); footer.scrollIntoView({ block: "nearest" }); };
  return shown;
}
