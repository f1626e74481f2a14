// The table of upstreams that have a concurrency limit because they are overloaded.
import { badge, byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { count } from "./format.js";

const modeBadges = {
  measuring: { severity: "warn", symbol: "◐", label: "measuring" },
  protecting: { severity: "error", symbol: "▲", label: "protecting" },
  shadow: { severity: "info", symbol: "·", label: "shadow" },
};

export function showOverload(state) {
  byId("overload-section").hidden = state.overload.length === 0;
  syncChildren(byId("overload"), state.overload, {
    key: (overload) => overload.upstream,
    create: createRow,
    update: updateRow,
  });
}

function createRow(overload) {
  const parts = {
    mode: el("span"),
    limit: cell("Limit", "number"),
    running: cell("Running", "number"),
    waiting: cell("Waiting", "number"),
    callers: cell("Heaviest callers"),
  };

  const element = el("tr", { role: "row" },
    rowHeader("Upstream", overload.upstream),
    cell("State", "", parts.mode),
    parts.limit,
    parts.running,
    parts.waiting,
    parts.callers,
  );
  return { element, ...parts };
}

function updateRow(row, overload) {
  badge(row.mode, modeBadges[overload.mode] ?? { severity: "info", symbol: "?", label: overload.mode });
  text(row.limit, count(overload.limit));
  text(row.running, count(overload.running));
  text(row.waiting, count(overload.waiting));
  text(row.callers, overload.callers.map(describeCaller).join(", ") || "–");
}

const describeCaller = ({ name, running, waiting }) => `${name} (${count(running)} running, ${count(waiting)} waiting)`;
