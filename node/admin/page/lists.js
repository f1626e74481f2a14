// Filters long lists by the text in the search box, and collapses them to their first rows. So the size of the page
// does not depend on the size of the configuration.
import { redraw } from "./current.js";
import { button, byId, el, text } from "./dom.js";
import { count } from "./format.js";

const collapsedRows = 5;
const minHiddenRows = 4; // hiding fewer rows is not worth a click
const maxProblemRows = 10;
const rowsPerClick = 100;
const extraRows = new Map(); // how many more rows the user has asked for, by the ID of a list

/** Returns the search box of the open view. */
export const searchBox = () => document.querySelector(".view:not([hidden]) [type=search]");

export function setFilter(value) {
  searchBox().value = value;
  redraw();
}

/**
 * Returns the items to show in the list with the given ID, and updates the footer below that list.
 *
 * - searchTexts(item) returns the texts that the filter searches.
 * - rank(item) orders the items, lowest first. It is negative for an item that has a problem.
 * - isNotable(item) reports whether an item that matches the filter is shown even if the list is collapsed.
 * - rows is the size of the collapsed list.
 */
export function visible(id, items, { searchTexts, rank = () => 0, isNotable = () => false, rows = collapsedRows }) {
  const words = searchBox().value.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = (item) => words.every((word) => searchTexts(item).join(" ").toLowerCase().includes(word));
  const found = items.filter(matches).sort((a, b) => rank(a) - rank(b));

  // The first problems and all notable items are always shown. Other items fill the rows that remain.
  const hasProblem = (item) => rank(item) < 0;
  const problemRows = Math.min(found.filter(hasProblem).length, maxProblemRows);
  const required = new Set(found.filter((item, i) => isNotable(item) || i < problemRows));
  const optional = found.filter((item) => !required.has(item));
  const wanted = Math.max(rows, required.size) + (extraRows.get(id) ?? 0);
  const size = found.length - wanted < minHiddenRows ? found.length : wanted;
  const chosen = new Set([...required, ...optional].slice(0, size));

  const shown = found.filter((item) => chosen.has(item));
  const hidden = found.filter((item) => !chosen.has(item));
  updateFooter(id, {
    isFiltered: words.length > 0,
    total: items.length,
    shown: shown.length,
    hidden: hidden.length,
    hiddenProblems: hidden.filter(hasProblem).length,
  });

  return shown;
}

/**
 * Updates the line below a list, which says how many rows are hidden and has the buttons to expand and collapse it.
 * `hidden` counts the items that match the filter, but are not shown because the list is collapsed.
 */
function updateFooter(id, { isFiltered, total, shown, hidden, hiddenProblems }) {
  const footer = byId(`${id}-more`);
  if (!footer.hasChildNodes()) footer.append(el("span"), button(""), button("Collapse"));

  const [label, moreButton, collapseButton] = footer.children;
  footer.hidden = shown === total && total > 0 && !extraRows.has(id);

  const sentences = [];
  if (isFiltered) sentences.push(`${count(shown + hidden)} of ${count(total)} match the filter.`);
  if (hiddenProblems > 0) sentences.push(`${count(hidden)} more, ${count(hiddenProblems)} with problems.`);
  else if (hidden > 0) sentences.push(`${count(hidden)} more${footer.dataset.rest ?? ""}.`);
  text(label, total === 0 ? (footer.dataset.empty ?? "None.") : sentences.join(" "));

  text(moreButton, hidden > rowsPerClick ? `Show ${rowsPerClick} more` : "Show all");
  moreButton.hidden = hidden === 0;
  moreButton.onclick = () => {
    extraRows.set(id, (extraRows.get(id) ?? 0) + rowsPerClick);
    redraw();
  };

  collapseButton.hidden = !extraRows.has(id);
  collapseButton.onclick = () => {
    extraRows.delete(id);
    redraw();
    footer.scrollIntoView({ block: "nearest" });
  };
}
