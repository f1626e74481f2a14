// The Health view: the verdict, the chart, and then the nodes, routes, backends, refusals and events.
import { explain, purge } from "./actions.js";
import { showChart } from "./chart.js";
import { attribute, byId, el, syncChildren, text } from "./dom.js";
import { actionButton } from "./form.js";
import { between, clock, duration, latency, plural } from "./format.js";
import { showNodes } from "./nodes.js";
import { showProblems } from "./problems.js";
import { showRefusals } from "./refusals.js";
import { showOpenRoute } from "./route.js";
import { showRoutes } from "./routes.js";
import { isOpen, showBackends } from "./upstreams.js";

const certificateWarningTime = 14 * 24 * 60 * 60; // seconds

const purgeButton = actionButton(purge);
byId("health-actions").append(actionButton(explain), purgeButton);

export function showHealth(state, me) {
  purgeButton.hidden = state.routes.every((route) => route.cache_hit_ratio === undefined);

  showProblems(state);
  showChart(state);
  showSummary(state);
  showWarnings(state);
  showNodes(state);
  showRoutes(state);
  showOpenRoute(state);
  showBackends(state, me);
  showRefusals(state);
  showEvents(state);
}

/** Returns the line below the chart. Each item has a name and a value, and can be marked as a problem. */
function summaryItems(state) {
  const items = [nodesItem(state), configItem(state)];
  if (state.redis.configured) items.push(redisItem(state));
  if (state.breakers.length > 0) items.push(breakersItem(state));
  if (state.certificates.length > 0) items.push(certificatesItem(state));
  return items;
}

function configItem({ members }) {
  const versions = new Set(members.map((member) => member.config.hash).filter(Boolean)).size;
  return { name: "Configuration", value: versions > 1 ? `${versions} versions` : "in sync", isProblem: versions > 1 };
}

/** Describes the state of Redis, with the longest round trip that any node has. */
function redisItem({ redis, members }) {
  if (redis.local_nodes > 0) {
    return { name: "Redis", value: `down for ${plural(redis.local_nodes, "node")}`, isProblem: true };
  }

  const longest = Math.max(...members.map((member) => member.redis_ms ?? 0));
  const isProblem = members.some((member) => member.redis_slow);
  return { name: "Redis", value: longest > 0 ? latency(longest) : "connected", isProblem };
}

function breakersItem({ breakers }) {
  const isOpenAnywhere = (breaker) => isOpen(breaker) || (breaker.by?.length > 0 && !breaker.override);
  const open = breakers.filter(isOpenAnywhere).length;
  return { name: "Breakers", value: `${open || "none"} open`, isProblem: open > 0 };
}

function nodesItem(state) {
  const live = state.members.length;
  const lost = state.lost_nodes.length;
  const silent = state.members.filter((member) => member.uptime_s === null).length;

  let value = String(live);
  if (lost > 0) value += ` of ${live + lost}`;
  if (silent > 0) value += `, ${silent} without status`;
  return { name: "Nodes", value, isProblem: lost > 0 || silent > 0 };
}

/** Describes the certificate that expires first. */
function certificatesItem(state) {
  const secondsLeft = Math.min(...state.certificates.map(({ expires }) => between(state.now, expires)));
  return {
    name: "Certificates",
    value: secondsLeft > 0 ? `${duration(secondsLeft)} left` : "missing or expired",
    isProblem: state.certificates.some((certificate) => expiresSoon(certificate, state.now)),
  };
}

/** Follows the alert GatewayCertificateExpires: 14 days or a sixth of the lifetime are left, whichever is less. */
function expiresSoon(certificate, now) {
  if (!certificate.expires) return true; // there is none yet

  const lifetime = certificate.not_before ? between(certificate.not_before, certificate.expires) : Infinity;
  return between(now, certificate.expires) < Math.min(certificateWarningTime, lifetime / 6);
}

function showSummary(state) {
  syncChildren(byId("summary"), summaryItems(state), {
    key: (item) => item.name,
    create: (item) => {
      const value = el("dd");
      return { element: el("div", {}, el("dt", {}, item.name), value), value };
    },
    update: (row, item) => {
      attribute(row.element, "class", item.isProblem ? "problem" : null);
      text(row.value, item.isProblem ? `▲ ${item.value}` : item.value);
    },
  });
}

function showWarnings(state) {
  syncChildren(byId("warnings"), state.warnings, {
    key: (warning) => warning,
    create: (warning) => ({ element: el("li", { class: "notice warn" }, `▲ ${warning}`) }),
  });
}

const severitySigns = { ok: "●", error: "▲", info: "·" };

function showEvents(state) {
  // Events have no ID, so the key is their content, plus a number that tells identical events apart.
  const occurrences = new Map();
  const events = state.events.map((event) => {
    const content = [event.at, event.kind, event.subject, event.text].join("|");
    occurrences.set(content, (occurrences.get(content) ?? 0) + 1);
    return { ...event, key: `${content}|${occurrences.get(content)}` };
  });

  syncChildren(byId("events"), events, { key: (event) => event.key, create: createEventRow });
}

function createEventRow(event) {
  const element = el("li", {},
    el("time", { datetime: event.at }, clock(event.at)),
    el("span", { class: `sign ${event.severity}` }, severitySigns[event.severity] ?? "·"),
    el("p", {}, el("b", {}, event.subject), ` ${event.text}`),
  );
  return { element };
}
