// The table of routes with their limits, and where the limits are decided.
import { openAction } from "./actions.js";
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
    state.global_rate_limit && { route: "all routes", limits: [state.global_rate_limit] },
    ...state.plans.map((p) => ({ route: `plan ${p.plan}`, limits: p.limits })),
  ].filter(Boolean).map((r) => ({ upstreams: [], backends: [], methods: [], limits: [], rps: null, ...r }));
  const shown = visible("routes", state.routes.map((r, index) => ({ ...r, index })), texts, rank);
  each(byId("routes"), [{ key: "head" }, ...shown, ...others], (r) => r.key ?? `${r.index} ${r.route} ${r.limits.length}`, group, fill);
}

/** The users, addresses and values that are closest to a limit. */
export function callers(state) {
  byId("callers-section").hidden = state.callers.length === 0;
  each(byId("callers"), state.callers, (c) => `${c.limit} ${c.key}`, (c) => {
    const name = button(c.key || "everybody", () => openAction("caller", c, true), "plain");
    return el("tr", {}, el("th", { scope: "row" }, name, el("small", {}, c.limit)), el("td", {}, bar()), el("td", { class: "number" }));
  }, (tr, c) => {
    fillBar(tr.querySelector(".bar"), c.used);
    text(tr.lastElementChild, percent(c.used));
  });
}

/** Makes the rows of a route, one for each limit. */
function group(r) {
  if (r.key === "head") return byId("routes").tHead;
  const lines = Math.max(r.limits.length, 1);
  const body = el("tbody", { role: "rowgroup", "data-route": r.route });
  const parts = { note: el("span", { class: "badge warn" }), about: el("small"), rps: cell("Requests/s", "number"), refused: cell("4xx", "number"), failed: cell("5xx", "number"), limits: [] };
  const name = r.index === undefined ? r.route : button(r.route, () => openRoute(r.index), "plain");
  const first = [el("th", { scope: "rowgroup", role: "rowheader", "data-label": "Route" }, name, " ", parts.note, parts.about), parts.rps, parts.refused, parts.failed];
  for (const td of first) td.rowSpan = lines;
  for (let i = 0; i < lines; i++) {
    const limit = { about: cell("Limit", "limit"), bar: bar(), denied: cell("Denied/s", "number") };
    parts.limits.push(limit);
    const level = cell("Used (emptiest bucket)", "level");
    level.append(limit.bar);
    body.append(el("tr", { role: "row" }, ...(i === 0 ? first : []), limit.about, level, limit.denied));
  }
  body.parts = parts;
  return body;
}

function fill(body, r) {
  if (!body.parts) return;
  const { parts } = body;
  attribute(body, "class", r.failing ? "down" : r.index === undefined ? "shared" : null);
  text(parts.about, [r.note, r.methods.join(" "), ...access(r), r.upstreams.length > 0 && `→\u00a0${r.upstreams.join(", ")}`,
    r.rps > 0 && r.cache_hit_ratio !== undefined && `${percent(r.cache_hit_ratio)} from the cache`].filter(Boolean).join(" · "));
  text(parts.note, r.backends.some(isDown) ? "▲ backend down" : "");
  text(parts.rps, r.rps === null ? "" : count(r.rps));
  for (const [td, n, severity] of [[parts.refused, r.recent?.responses_4xx, "warn"], [parts.failed, r.recent?.errors_5xx, "error"]]) {
    const share = n / r.recent?.requests;
    text(td, r.rps === null ? "" : !n ? "–" : share < 0.01 ? "< 1 %" : percent(share));
    attribute(td, "class", n > 0 ? `number ${severity}` : "number");
  }
  parts.limits.forEach((line, i) => fillLimit(line, r.limits[i]));
}

function fillLimit(line, l) {
  if (!l) {
    line.bar.hidden = true;
    return;
  }
  const kind = [l.strict && "strict", l.shadow && "shadow, denies nothing", l.name, l.waiting > 0 && `${count(l.waiting)} waiting`].filter(Boolean).join(", ");
  text(line.about, `${allowance(l)}${kind ? ` (${kind})` : ""}`);
  fillBar(line.bar, l.used);
  text(line.denied, count(l.denied));
  attribute(line.denied, "class", l.denied > 0 ? "number warn" : "number");
}

function bar() {
  return el("div", { class: "bar" }, el("div", { class: "track" }, el("div", { class: "filled" })), el("span"));
}

function fillBar(node, used) {
  level(node, used, percent(used));
  attribute(node, "class", used >= 0.9 ? "bar error" : used >= 0.6 ? "bar warn" : "bar");
}

function level(node, ratio, label) {
  node.querySelector(".filled").style.width = `${(ratio * 100).toFixed(1)}%`;
  text(node.lastElementChild, label);
}

const sources = [
  ["lease", "tokens leased from Redis"], ["redis", "Redis"], ["deny_cache", "cached denial"],
  ["local", "local limit"], ["open", "on_redis_down: open"], ["closed", "on_redis_down: closed"],
];

export function decisions(state) {
  const { redis } = state;
  const local = redis.members_local;
  const summary = !redis.configured
    ? "● No Redis is configured, so each node limits on its own."
    : local === 0 ? "● All members use Redis." : `▲ ${local} of ${state.members.length} members use local limits.`;
  text(byId("redis"), summary);
  attribute(byId("redis"), "class", redis.configured && local > 0 ? "redis warn" : "redis");
  const total = Object.values(redis.decisions).reduce((a, b) => a + b, 0);
  const rare = (name) => name === "open" || name === "closed";
  const shown = sources.filter(([name]) => !rare(name) || redis.decisions[name] > 0);
  each(byId("decisions"), shown, ([name]) => name, ([name, about]) => {
    const share = el("td", {}, bar());
    return el("tr", { "data-source": name }, el("th", { scope: "row" }, name, el("small", {}, about)), share, el("td", { class: "number" }));
  }, (tr, [name]) => {
    const n = redis.decisions[name] ?? 0;
    level(tr.querySelector(".bar"), total > 0 ? n / total : 0, "");
    text(tr.lastElementChild, count(n));
    attribute(tr, "class", n === 0 ? "none" : null);
  });
}
