// The detail view of a route: its traffic, and everything that applies to it.
import { explain } from "./actions.js";
import { call } from "./api.js";
import { redraw } from "./current.js";
import { attribute, byId, el, syncChildren, text } from "./dom.js";
import { openAction } from "./form.js";
import { ago, count, latency, measure, plural } from "./format.js";
import { describeLimit } from "./limits.js";
import { healthOf, upstreamNames } from "./upstreams.js";

const refreshInterval = 5000; // ms; the time that one bar of the chart covers
const maxRefusals = 5;
const authLabels = { required: "with token", optional: "token optional" };
const accessLabels = {
  allow: "only some addresses",
  deny: "some addresses denied",
  forward_auth: "authorization service",
  require: "required claims",
};

let opened = null; // the index and the label of the open route, and when its details were last requested

/** Returns short names for the rules that decide who may use a route. */
export function accessRules(route) {
  const labels = { ...accessLabels, "require.json": `only if ${route.require_json}` };
  const rules = (route.access ?? []).map((setting) => labels[setting] ?? setting);
  return [authLabels[route.auth], ...rules].filter(Boolean);
}

/** Opens the dialog for the route at the given position in the configuration. */
export function openRoute(index) {
  opened = { index, label: null, requestedAt: 0 };

  text(byId("route-settings"), "");
  text(byId("route-scale"), "");
  for (const path of byId("route-chart").children) attribute(path, "d", null);

  byId("route").showModal();
  redraw();
}

/** Updates the dialog if it is open. */
export function showOpenRoute(state) {
  const dialog = byId("route");
  if (!dialog.open) return;

  const route = state.routes[opened.index];
  opened.label ??= route?.route;
  if (!route || route.route !== opened.label) {
    dialog.close(); // a reload has moved or removed the route
    return;
  }

  text(byId("route-title"), route.route);
  text(byId("route-key"), `routes[${opened.index}]`);
  byId("route-explain").onclick = () => openAction(explain, { method: route.methods[0], url: exampleURL(route) });

  const sections = describeRoute(route, state).filter((section) => section.lines.length > 0);
  syncChildren(byId("route-facts"), sections, {
    key: (section) => section.name,
    create: ({ name }) => {
      const lines = el("dd");
      return { element: el("div", { "data-fact": name }, el("dt", {}, name), lines), lines };
    },
    update: (row, section) => text(row.lines, section.lines.join("\n")),
  });

  if (Date.now() - opened.requestedAt >= refreshInterval) loadDetails(opened);
}

/** Makes up a URL from the route's first host and path. */
function exampleURL(route) {
  const host = route.hosts?.[0].replace("*", "www") ?? "localhost";
  const path = route.paths[0].replace("*", "");
  return `https://${host}${path}`;
}

/** Returns the sections of the dialog. Each has a name and lines of text. */
function describeRoute(route, state) {
  const problems = state.problems.filter((problem) => problem.kind === "route" && problem.subject === route.route);
  const notes = state.notes.filter((note) => note.subject === route.route);
  const refusals = state.refusals.filter((refusal) => refusal.route === route.route).slice(0, maxRefusals);

  const describeProblem = (problem) => [problem.text, problem.cause];
  const describeRefusal = (r) => `${count(r.count)} × ${r.status} ${r.cause} (${ago(r.at, state.now)})`;

  return [
    { name: "Problem", lines: problems.flatMap(describeProblem) },
    { name: "Note", lines: notes.flatMap(describeProblem) },
    { name: "Latency", lines: describeLatency(route) },
    { name: "Matches", lines: [describeMatch(route)] },
    { name: "Access", lines: [describeAccess(route)] },
    { name: "Limits", lines: describeLimits(route, state) },
    { name: "Upstreams", lines: upstreamNames(route) },
    { name: "Backends", lines: route.backends.map(describeBackend) },
    { name: "Refusals", lines: refusals.map(describeRefusal) },
  ];
}

/** A route with only require.json is still public, because that rule says nothing about who the caller is. */
function describeAccess(route) {
  const rules = accessRules(route);
  const isPublic = rules.length === (route.require_json ? 1 : 0);
  return (isPublic ? ["public", ...rules] : rules).join(", ");
}

function describeLatency(route) {
  if (!route.mean_ms) return [];
  return [`${latency(route.mean_ms)}, the mean of the last ${plural(route.recent.requests, "request")}`];
}

function describeMatch(route) {
  const methods = route.methods.join(", ") || "any method";
  const hosts = route.hosts?.join(", ") ?? "any host";
  return `${methods} · ${hosts} · ${route.paths.join(", ")}`;
}

/** Returns a line for each limit that can apply to a request on the route. */
function describeLimits(route, state) {
  const describe = (prefix, limits) => limits.map((limit) => prefix + describeLimit(limit));

  const lines = [...describe("", route.limits), ...describe("all routes, ", state.global_rate_limit)];

  if (route.has_plans) {
    for (const { plan, limits } of state.plans) lines.push(...describe(`plan ${plan}, `, limits));
  }
  return lines;
}

function describeBackend(backend) {
  const description = `${backend.backend}: ${healthOf(backend)}`;
  return backend.mean_ms ? `${description}, ${latency(backend.mean_ms)}` : description;
}

/**
 * Fetches and shows the chart and the settings of a route. `wanted` is the value of `opened` at the time of the call,
 * so that a late response for a dialog that has been replaced can be ignored.
 */
async function loadDetails(wanted) {
  wanted.requestedAt = Date.now();
  try {
    const detail = await call("GET", `routes/${wanted.index}`);
    if (wanted !== opened) return; // the dialog was opened again in the meantime
    if (detail.route !== wanted.label) throw new Error(`${detail.node} runs a different configuration`);

    drawChart(detail);
    const settings = detail.settings ? formatKeys(detail.settings).join("\n") : "The settings need the role operator.";
    text(byId("route-settings"), settings);
  } catch (error) {
    text(byId("route-scale"), `▲ ${error.message}`);
  }
}

/** Draws stacked bars: 5xx at the bottom, then 4xx, then all other responses. */
function drawChart({ history, node, step_s: stepSeconds }) {
  const top = Math.max(...history.map((point) => point.requests));

  // bar returns the SVG path of a rectangle at x, 0.8 units wide. The highest bar fills the chart's 100 units.
  const bar = (x, value) => `M${x},100v${(-100 * value) / Math.max(top, 1)}h.8V100z`;
  const drawBars = (path, valueOf) => attribute(path, "d", history.map((point, x) => bar(x, valueOf(point))).join(""));

  // The bars only look stacked. All start at the bottom, and each shorter one is painted over the longer one before it.
  const allResponses = byId("route-chart").firstElementChild;
  const allErrors = allResponses.nextElementSibling;
  const serverErrors = allErrors.nextElementSibling;
  drawBars(allResponses, (point) => point.requests);
  drawBars(allErrors, (point) => point.errors_5xx + point.responses_4xx);
  drawBars(serverErrors, (point) => point.errors_5xx);

  const minutes = (history.length * stepSeconds) / 60;
  text(byId("route-scale"), `Last ${minutes} minutes on ${node}, at most ${measure(top / stepSeconds)} requests/s`);
}

const isEmpty = (value) => !value || (typeof value === "object" && Object.values(value).every(isEmpty));

/** Returns a YAML line "key: value" for each property of an object, except those that are empty, zero or false. */
function formatKeys(object) {
  return Object.entries(object)
    .filter(([, value]) => !isEmpty(value))
    .map(([key, value]) => `${key}: ${formatValue(value)}`);
}

/** Formats a value on one line, in YAML's flow style. */
function formatValue(value) {
  if (Array.isArray(value)) return `[${value.map(formatValue).join(", ")}]`;
  if (value && typeof value === "object") return `{${formatKeys(value).join(", ")}}`;
  return JSON.stringify(value);
}
