// The cluster page. Each state that arrives updates the whole page.
import { attribute, byId, each, el, text } from "./dom.js";
import { between, clock, count, duration, latency, plural } from "./format.js";
import { actionButtons } from "./actions.js";
import { changes, keys } from "./administration.js";
import { redraw } from "./lists.js";
import { nodes } from "./nodes.js";
import { overload } from "./overload.js";
import { problems } from "./problems.js";
import { refusals } from "./refusals.js";
import { route } from "./route.js";
import { routes } from "./routes.js";
import { listen } from "./stream.js";
import { linkBackends, upstreams } from "./upstreams.js";

const sum = (list, of) => list.reduce((total, x) => total + of(x), 0);

/** The numbers at the top: name, value, and whether it is a problem. */
function figures(state) {
  const configs = new Set(state.members.map((m) => m.config.hash).filter(Boolean)).size;
  const open = state.breakers.filter((b) => b.state === "open" || b.state === "half_open" || (b.by?.length && !b.override)).length;
  const local = state.redis.configured && state.redis.local_nodes > 0;
  const failed = sum(state.members, (m) => m.errors_5xx);
  const silent = state.members.filter((m) => m.uptime_s === null).length;
  const p99 = Math.max(...state.members.map((m) => m.p99_ms));
  const live = state.members.length;
  const known = live + state.lost_nodes.length;
  return [
    ["Nodes", `${live}${known > live ? ` of ${known}` : ""}${silent > 0 ? `, ${silent} without status` : ""}`, known > live || silent > 0],
    ["Requests/s", count(sum(state.members, (m) => m.rps)), false],
    ["Worst p99", p99 > 0 ? latency(p99) : "–", false],
    ["4xx/s", count(sum(state.members, (m) => m.responses_4xx)), false],
    ["5xx/s", count(failed), failed > 0],
    ["Open breakers", count(open), open > 0],
    ["Configurations", configs > 1 ? `${configs}, drift` : count(configs), configs > 1],
    ["Limits by", limitsBy(state.redis), local],
    ...certificates(state),
  ];
}

/** The certificate that expires first, if there is one. */
function certificates(state) {
  if (state.certificates.length === 0) return [];
  const left = Math.min(...state.certificates.map((c) => between(state.now, c.expires)));
  return [["Certificates", left > 0 ? `${duration(left)} left` : "missing or expired", left < 14 * 86400]];
}

function limitsBy(redis) {
  if (!redis.configured) return "local (no Redis configured)";
  return redis.local_nodes > 0 ? `local limits on ${redis.local_nodes}` : "Redis";
}

function summary(state) {
  each(byId("summary"), figures(state), ([name]) => name,
    ([name]) => el("div", {}, el("dt", {}, name), el("dd")),
    (box, [, value, problem]) => {
      attribute(box, "class", problem ? "problem" : null);
      text(box.lastElementChild, problem ? `▲ ${value}` : value);
    });
}

function warnings(state) {
  each(byId("warnings"), state.warnings, (w) => w, (w) => el("li", { class: "warning" }, `▲ ${w}`), () => {});
}

const signs = { ok: "●", error: "▲", info: "·" };

function events(state) {
  const seen = new Map();
  const keyed = state.events.map((e) => {
    const base = [e.at, e.kind, e.subject, e.text].join("|");
    seen.set(base, (seen.get(base) ?? 0) + 1);
    return { ...e, key: `${base}|${seen.get(base)}` };
  });
  each(byId("events"), keyed, (e) => e.key, (e) => {
    const time = el("time", { datetime: e.at }, clock(e.at));
    const sign = el("span", { class: `sign ${e.severity}` }, signs[e.severity] ?? "·");
    return el("li", {}, time, sign, el("p", {}, el("b", {}, e.subject), ` ${e.text}`));
  }, () => {});
}

function title(state) {
  const n = state.problems.length;
  document.title = `${n > 0 ? `▲ ${plural(n, "problem")} · ` : ""}Gateway cluster, ${plural(state.members.length, "node")}`;
}

let latest = null; // the arguments of draw

function show(state, me) {
  linkBackends(state);
  latest = [state, me];
  link("live", "● live");
  title(state);
  draw(state, me);
}

function draw(state, me) {
  text(byId("self"), `seen from ${state.self}${me.name ? ` by ${me.name} (${me.role})` : ""}`);
  byId("logout").hidden = me.method !== "cookie";
  problems(state);
  warnings(state);
  summary(state);
  nodes(state);
  overload(state);
  routes(state);
  upstreams(state, me);
  route(state);
  refusals(state);
  keys(state);
  changes(state);
  events(state);
  actionButtons(state, me);
}

/** Shows the state of the connection. Screen readers read it only when it changes. */
function link(state, label) {
  attribute(byId("link"), "class", `link ${state}`);
  text(byId("link"), label);
  attribute(document.body, "class", state);
}

const reasons = {
  login: () => el("a", { href: "login" }, "the session has ended, log in again"),
  full: () => "too many pages are open on this node",
};

function lost(since, why) {
  link("lost", `✕ disconnected since ${clock(since)}`);
  if (why) byId("link").append(", ", reasons[why]());
  document.title = "✕ Gateway cluster, disconnected";
}

document.addEventListener("redraw", () => latest && draw(...latest));
byId("filter").addEventListener("input", redraw);
addEventListener("resize", redraw);
listen(show, lost);
