// The table of routes with their limits.
import { attribute, button, byId, cell, each, el, text } from "./dom.js";
import { allowance, percent } from "./format.js";
import { fillLoad, visibleByLoad } from "./load.js";
import { access, openRoute } from "./route.js";
import { isDown, upstreamNames } from "./upstreams.js";

/** The idle routes of a backend that is down are not listed: its row names them. */
const rank = (r) => ({ "5xx": -3, "4xx": -1 })[r.failing] ?? (r.recent && r.backends.some(isDown) ? -2 : 0);
const texts = (r) => [r.route, `routes[${r.index}]`, r.paths, r.hosts, r.methods, upstreamNames(r), r.backends.map((b) => b.backend), access(r), r.failing];

/** Below the routes are the requests without a route, and the limits that hold for all routes together. */
export function routes(state) {
  const others = [
    { route: "unmatched", note: "requests without a route", ...state.unmatched },
    state.global_rate_limit.length > 0 && { route: "all routes", limits: state.global_rate_limit },
    ...state.plans.filter((p) => p.limits.length > 0).map((p) => ({ route: `plan ${p.plan}`, limits: p.limits })),
  ].filter(Boolean).map((r) => ({ upstreams: [], backends: [], methods: [], limits: [], rps: null, ...r }));
  const shown = visibleByLoad("routes", state.routes.map((r, index) => ({ ...r, index })), (r) => r.route, texts, rank);
  each(byId("routes"), [...shown, ...others], (r) => `${r.index} ${r.route}`, row, fill);
}

function row(r) {
  const parts = {
    note: el("span", { class: "badge warn" }), about: el("small"),
    rps: cell("Requests/s", "number"), mean: cell("Mean"), refused: cell("4xx", "number"), failed: cell("5xx", "number"), limits: cell("Limits", "limits"),
  };
  const name = r.index === undefined ? r.route : button(r.route, () => openRoute(r.index), "plain");
  const tr = el("tr", { role: "row", "data-route": r.route },
    el("th", { scope: "row", role: "rowheader", "data-label": "Route" }, name, " ", parts.note, parts.about),
    parts.rps, parts.mean, parts.refused, parts.failed, parts.limits);
  tr.parts = parts;
  return tr;
}

function fill(tr, r) {
  const { parts } = tr;
  attribute(tr, "class", r.failing === "5xx" ? "down" : r.index === undefined ? "shared" : null);
  text(parts.about, [r.note, r.upstreams.length > 0 && `to ${upstreamNames(r).join(", ")}`, r.methods.join(" "), ...access(r),
    r.rps > 0 && r.cache_hit_ratio !== undefined && `${percent(r.cache_hit_ratio)} from the cache`].filter(Boolean).join(" · "));
  text(parts.note, r.backends.some(isDown) ? "▲ backend down" : "");
  fillLoad(parts, r);
  for (const [td, n, severity] of [[parts.refused, r.recent?.responses_4xx, "warn"], [parts.failed, r.recent?.errors_5xx, "error"]]) {
    const share = n / r.recent?.requests;
    text(td, r.rps === null ? "" : !n ? "–" : share < 0.01 ? "< 1 %" : percent(share));
    attribute(td, "class", n > 0 ? `number ${severity}` : "number none");
  }
  text(parts.limits, r.limits.map(describeLimit).join("\n"));
}

function describeLimit(l) {
  const kind = [l.strict && "strict", l.shadow && "shadow, denies nothing", l.name].filter(Boolean).join(", ");
  return `${allowance(l)}${kind ? ` (${kind})` : ""}`;
}
