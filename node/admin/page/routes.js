// The table of routes with their limits, and where the limits are decided.
import { attribute, button, byId, cell, each, el, text } from "./dom.js";
import { allowance, count, percent } from "./format.js";
import { visible } from "./lists.js";
import { access, openRoute } from "./route.js";
import { isDown } from "./upstreams.js";

/** Failing routes come first, then those with requests. Ties keep their file order, so that rows stay in place. */
const rank = (r) => ({ "5xx": -3, "4xx": -2 })[r.failing] ?? (r.backends.some(isDown) ? -1 : r.recent ? 0 : 1);
const texts = (r) => [r.route, `routes[${r.index}]`, r.paths, r.hosts, r.methods, r.upstreams, r.backends.map((b) => b.backend), access(r), r.failing];

/** Below the routes are the requests without a route, and the limits that hold for all routes together. */
export function routes(state) {
  const others = [
    { route: "unmatched", note: "requests without a route", ...state.unmatched },
    state.global_rate_limit.length > 0 && { route: "all routes", limits: state.global_rate_limit },
    ...state.plans.map((p) => ({ route: `plan ${p.plan}`, limits: p.limits })),
  ].filter(Boolean).map((r) => ({ upstreams: [], backends: [], methods: [], limits: [], rps: null, ...r }));
  const shown = visible("routes", state.routes.map((r, index) => ({ ...r, index })), texts, rank);
  each(byId("routes"), [...shown, ...others], (r) => `${r.index} ${r.route}`, row, fill);
}

function row(r) {
  const parts = {
    note: el("span", { class: "badge warn" }), about: el("small"),
    rps: cell("Requests/s", "number"), refused: cell("4xx", "number"), failed: cell("5xx", "number"), limits: cell("Limits", "limits"),
  };
  const name = r.index === undefined ? r.route : button(r.route, () => openRoute(r.index), "plain");
  const tr = el("tr", { role: "row", "data-route": r.route },
    el("th", { scope: "row", role: "rowheader", "data-label": "Route" }, name, " ", parts.note, parts.about),
    parts.rps, parts.refused, parts.failed, parts.limits);
  tr.parts = parts;
  return tr;
}

function fill(tr, r) {
  const { parts } = tr;
  attribute(tr, "class", r.failing ? "down" : r.index === undefined ? "shared" : null);
  text(parts.about, [r.note, r.methods.join(" "), ...access(r), r.upstreams.length > 0 && `→\u00a0${r.upstreams.join(", ")}`,
    r.rps > 0 && r.cache_hit_ratio !== undefined && `${percent(r.cache_hit_ratio)} from the cache`].filter(Boolean).join(" · "));
  text(parts.note, r.backends.some(isDown) ? "▲ backend down" : "");
  text(parts.rps, r.rps === null ? "" : count(r.rps));
  for (const [td, n, severity] of [[parts.refused, r.recent?.responses_4xx, "warn"], [parts.failed, r.recent?.errors_5xx, "error"]]) {
    const share = n / r.recent?.requests;
    text(td, r.rps === null ? "" : !n ? "–" : share < 0.01 ? "< 1 %" : percent(share));
    attribute(td, "class", n > 0 ? `number ${severity}` : "number");
  }
  text(parts.limits, r.limits.map(describeLimit).join("\n"));
}

function describeLimit(l) {
  const kind = [l.strict && "strict", l.shadow && "shadow, denies nothing", l.name].filter(Boolean).join(", ");
  return `${allowance(l)}${kind ? ` (${kind})` : ""}`;
}

export function redisUse(state) {
  const { redis } = state;
  const local = redis.local_nodes;
  const summary = !redis.configured
    ? "● No Redis is configured, so each node limits on its own."
    : local === 0 ? "● All nodes use Redis." : `▲ ${local} of ${state.members.length} nodes use local limits.`;
  text(byId("redis"), summary);
  attribute(byId("redis"), "class", redis.configured && local > 0 ? "redis warn" : "redis");
}
