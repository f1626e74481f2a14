// The table of upstreams that have a concurrency limit because they are overloaded.
import { badge, cell, each, el, text } from "./dom.js";
import { count } from "./format.js";

const modes = {
  measuring: ["warn", "◐", "measuring"], protecting: ["error", "▲", "protecting"], shadow: ["info", "·", "shadow"],
};

export function overload(state) {
  document.getElementById("overload-section").hidden = state.overload.length === 0;
  each(document.getElementById("overload"), state.overload, (o) => o.upstream, row, fill);
}

function row(o) {
  const mode = cell("State");
  mode.append(el("span"));
  return el("tr", { role: "row" }, el("th", { scope: "row", role: "rowheader", "data-label": "Upstream" }, o.upstream),
    mode, cell("Limit", "number"), cell("Running", "number"), cell("Waiting", "number"), cell("Heaviest callers"));
}

function fill(tr, o) {
  const [, mode, limit, running, waiting, callers] = tr.children;
  badge(mode.firstElementChild, ...(modes[o.mode] ?? ["info", "?", o.mode]));
  text(limit, count(o.limit));
  text(running, count(o.running));
  text(waiting, count(o.waiting));
  text(callers, o.callers.map((c) => `${c.name} (${count(c.running)} running, ${count(c.waiting)} waiting)`).join(", ") || "–");
}
