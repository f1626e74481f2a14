// The detail view of a route: its traffic, and everything that applies to it.
import { openAction } from "./actions.js";
import { call } from "./api.js";
import { attribute, byId, each, el, text } from "./dom.js";
import { ago, allowance, count, latency, measure, plural } from "./format.js";
import { redraw } from "./lists.js";
import { healthOf, upstreamNames } from "./upstreams.js";

const refreshInterval = 5000; // ms; one point of the chart
let shown = null; // the index and the label of the route, and when its details were requested

/** The rules that decide who may use a route, in short. */
export const access = (r) => [{ required: "with token", optional: "token optional" }[r.auth], ...(r.access ?? [])].filter(Boolean);

export function openRoute(index) {
  shown = { index, label: null, requestedAt: 0 };
  text(byId("route-settings"), "");
  text(byId("route-scale"), "");
  for (const area of byId("route-chart").children) attribute(area, "d", null);
  byId("route").showModal();
  redraw();
}

export function route(state) {
  if (!byId("route").open) return;
  const r = state.routes[shown.index];
  shown.label ??= r?.route;
  if (!r || r.route !== shown.label) return byId("route").close(); // a reload has moved it
  text(byId("route-title"), r.route);
  text(byId("route-key"), `routes[${shown.index}]`);
  each(byId("route-facts"), facts(r, state).filter(([, lines]) => lines.length > 0), ([name]) => name,
    ([name]) => el("div", { "data-fact": name }, el("dt", {}, name), el("dd")), (div, [, lines]) => text(div.lastElementChild, lines.join("\n")));
  byId("route-explain").onclick = () => openAction("explain", {
    method: r.methods[0], url: `https://${r.hosts?.[0].replace("*", "www") ?? "localhost"}${r.paths[0].replace("*", "")}`,
  });
  if (Date.now() - shown.requestedAt >= refreshInterval) load(shown);
}

function facts(r, state) {
  const limit = (owner) => (l) => `${owner}${allowance(l)}${l.shadow ? " (shadow)" : ""}`;
  const hasUser = r.auth !== "none" || r.access?.some((key) => key === "forward_auth" || key === "middleware");
  return [
    ["Problem", state.problems.filter((p) => p.kind === "route" && p.subject === r.route).flatMap((p) => [p.text, p.cause])],
    ["Note", state.notes.filter((p) => p.subject === r.route).flatMap((p) => [p.text, p.cause])],
    ["Latency", r.mean_ms ? [`${latency(r.mean_ms)}, the mean of the last ${plural(r.recent.requests, "request")}`] : []],
    ["Matches", [`${r.methods.join(", ") || "any method"} · ${r.hosts?.join(", ") ?? "any host"} · ${r.paths.join(", ")}`]],
    ["Access", [access(r).join(", ") || "public"]],
    ["Limits", [
      ...r.limits.map(limit("")), ...state.global_rate_limit.map(limit("all routes, ")),
      ...(hasUser ? state.plans : []).flatMap((p) => p.limits.map(limit(`plan ${p.plan}, `))),
    ]],
    ["Upstreams", upstreamNames(r)],
    ["Backends", r.backends.map((b) => `${b.backend}: ${healthOf(b)}${b.mean_ms ? `, ${latency(b.mean_ms)}` : ""}`)],
    ["Refusals", state.refusals.filter((x) => x.route === r.route).slice(0, 5).map((x) => `${count(x.count)} × ${x.status} ${x.cause} (${ago(x.at, state.now)})`)],
  ];
}

async function load(wanted) {
  wanted.requestedAt = Date.now();
  try {
    const detail = await call("GET", `routes/${wanted.index}`);
    if (wanted !== shown) return;
    if (detail.route !== wanted.label) throw new Error(`${detail.node} runs a different configuration`);
    chart(detail);
    text(byId("route-settings"), detail.settings ? settings(detail.settings) : "The settings need the role operator.");
  } catch (error) {
    text(byId("route-scale"), `▲ ${error.message}`);
  }
}

/** Draws stacked bars: 5xx at the bottom, then 4xx, then all other responses. */
function chart({ history, node, step_s: step }) {
  const top = Math.max(...history.map((p) => p.requests));
  const layers = [(p) => p.requests, (p) => p.errors_5xx + p.responses_4xx, (p) => p.errors_5xx];
  layers.forEach((value, layer) => attribute(byId("route-chart").children[layer], "d",
    history.map((p, i) => `M${i},100v${(-100 * value(p)) / Math.max(top, 1)}h.8V100z`).join("")));
  text(byId("route-scale"), `Last ${(history.length * step) / 60} minutes on ${node}, at most ${measure(top / step)} requests/s`);
}

const isEmpty = (value) => !value || (typeof value === "object" && Object.values(value).every(isEmpty));

/** Formats the keys that are in use as YAML, one per line. */
function settings(keys) {
  const flow = (value) => {
    if (Array.isArray(value)) return `[${value.map(flow).join(", ")}]`;
    return value && typeof value === "object" ? `{${pairs(value).join(", ")}}` : JSON.stringify(value);
  };
  const pairs = (object) => Object.entries(object).filter(([, value]) => !isEmpty(value)).map(([key, value]) => `${key}: ${flow(value)}`);
  return pairs(keys).join("\n");
}
