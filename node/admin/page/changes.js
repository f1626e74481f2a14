// The changes that administrators have made. Both views end with them.
import { byId, el, syncChildren } from "./dom.js";
import { clock, date } from "./format.js";
import { visible } from "./lists.js";

export function showChanges(state) {
  byId("changes-section").hidden = state.changes.length === 0;

  const searchTexts = (change) => [change.who, change.action.replaceAll("_", " "), change.subject];
  const shown = visible("changes", state.changes, { searchTexts });
  syncChildren(byId("changes"), shown, { key: (change) => change.id, create: createChangeRow });
}

/** Creates one line for a change, which expands to its details. */
function createChangeRow(change) {
  const summary = el("summary", {},
    el("time", { datetime: change.at }, `${date(change.at)} ${clock(change.at)}`),
    " ",
    el("b", {}, change.who),
    `: ${change.action.replaceAll("_", " ")} ${change.subject}`,
  );
  const details = [
    `Before: ${change.old || "–"}`,
    `After: ${change.new || "–"}`,
    `From ${change.address}, through ${change.through}`,
  ];
  return { element: el("li", {}, el("details", {}, summary, el("p", {}, details.join("\n")))) };
}
