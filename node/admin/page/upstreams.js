// The table of backends with their health, their circuit breakers and the buttons that override these.
import { call, may } from "./api.js";
import { attribute, badge, byId, cell, cellOf, each, el, text } from "./dom.js";
import { ago, between, count, duration } from "./format.js";
import { fillLoad, visibleByLoad } from "./load.js";

const healths = {
  healthy: ["ok", "●", "healthy"], unknown: ["info", "○", "not checked"],
  unhealthy: ["error", "✕", "unhealthy"], unreachable: ["error", "✕", "unreachable"], unresolved: ["error", "✕", "no address"],
};
const states = {
  closed: ["info", "●", "closed"], suspect: ["warn", "▲", "suspect"],
  half_open: ["warn", "◐", "half open"], open: ["error", "✕", "open"],
};
// The label of the button, what it does, and its result. "Open" and "Close" would read as the opposite of what they do.
const overrides = {
  open: ["Block", "Open the breaker: send no requests", "is blocked"],
  closed: ["Force", "Close the breaker: send requests even if they fail", "is forced to take requests"],
  auto: ["Auto", "Let the breaker decide", "is no longer overridden"],
};
const isOpen = (b) => b.state === "open" || b.state === "half_open";
export const isDown = (b) => Boolean(b.down_on) || isOpen(b);
const rank = (b) => (isDown(b) ? -2 : b.override || b.state === "suspect" ? -1 : 0);

export const healthOf = (b) => (isOpen(b) ? "breaker open" : (healths[b.health] ?? healths.unknown)[2]);

export const upstreamNames = (r) => [...r.upstreams, ...(r.backups ?? []).map((name) => `${name} (backup)`)];

/** Adds its breaker and its routes to each backend of a state, and its backends to each route. */
export function linkBackends(state) {
  const all = new Map(state.backends.map((b) => [b.backend, b]));
  for (const b of state.breakers) all.set(b.backend, { ...all.get(b.backend), ...b });
  state.backends = [...all.values()].map((b) => ({ ...b, routes: [] }));
  const byUpstream = Map.groupBy(state.backends, (b) => b.upstream);
  for (const r of state.routes) {
    r.backends = [...r.upstreams, ...(r.backups ?? [])].flatMap((upstream) => byUpstream.get(upstream) ?? []);
    for (const b of r.backends) b.routes.push(r.route);
  }
}

export function upstreams(state, me) {
  const writable = may(me, "operator");
  byId("hold").hidden = !writable;
  byId("read-only").hidden = writable;
  text(byId("read-only"), me.method === "open" ? "Read-only: set admin.token to override breakers from here." : "Overrides need the role operator.");
  const shown = visibleByLoad("breakers", state.backends, (b) => b.backend, (b) => [b.backend, b.routes, b.health, b.state], rank);
  each(byId("breakers"), shown, (b) => b.backend, row, (tr, b) => {
    attribute(tr, "class", isDown(b) ? "down" : null);
    fill(tr.parts, b, state, writable && Boolean(b.state));
  });
}

function row(b) {
  const parts = {
    health: el("span"), downOn: el("small", { class: "inline" }), error: el("small"), state: el("span"), since: el("small"), probe: el("small"),
    rps: cell("Requests/s", "number"), mean: cell("Mean"), routes: el("small"), forced: el("small"), buttons: {},
  };
  const group = el("div", { class: "buttons", role: "group", "aria-label": `Override the breaker of ${b.backend}` });
  for (const [mode, [label, title]] of Object.entries(overrides)) {
    const button = el("button", { type: "button", "data-mode": mode, title, "aria-label": `${label} ${b.backend}` }, label);
    button.addEventListener("click", () => override(b.backend, mode));
    parts.buttons[mode] = button;
    group.append(button);
  }
  const tr = el("tr", { role: "row", "data-backend": b.backend }, el("th", { scope: "row", role: "rowheader", "data-label": "Backend" }, b.backend, parts.routes),
    parts.rps, parts.mean, cellOf("", "health-cell", parts.health, " ", parts.downOn, parts.error),
    cellOf("Breaker", "breaker", parts.state, parts.since, parts.probe), cellOf("Override", "override", group, parts.forced));
  tr.parts = parts;
  return tr;
}

function fill(parts, b, state, writable) {
  badge(parts.state, ...(states[b.state] ?? ["info", "–", ""]));
  badge(parts.health, ...(healths[b.health] ?? healths.unknown));
  const names = (list) => (list.length >= state.members.length ? "all nodes" : list.length > 2 ? `${list.length} nodes` : list.join(", "));
  text(parts.routes, b.routes.length > 1 ? `${b.routes[0]} and ${count(b.routes.length - 1)} more` : b.routes[0] ?? "");
  text(parts.downOn, b.down_on ? `on ${names(b.down_on)}` : "");
  text(parts.error, b.last_error ? `${b.last_error} (${ago(b.last_error_at, state.now)})` : "");
  fillLoad(parts, b);
  text(parts.since, b.since && b.state !== "closed" ? `for ${duration(between(b.since, state.now))}${b.by.length > 0 ? `, by ${names(b.by)}` : ""}` : "");
  text(parts.probe, b.next_probe ? `next probe ${inTime(between(state.now, b.next_probe))}` : "");
  const forced = b.override?.state ?? "auto";
  for (const [mode, button] of Object.entries(parts.buttons)) {
    attribute(button, "aria-pressed", mode === forced ? "true" : "false");
    button.disabled = !writable;
  }
  text(parts.forced, b.override ? `${forced === "open" ? "blocked" : "forced"} for ${duration(between(state.now, b.override.until))} more, by ${b.override.by}` : "");
}

const inTime = (seconds) => (seconds <= 0 ? "due" : `in ${duration(seconds)}`);

/** Overrides a breaker and shows the result. */
async function override(backend, mode) {
  const seconds = Number(byId("hold-for").value);
  const body = mode === "auto" ? { backend, state: mode } : { backend, state: mode, for_s: seconds };
  showMessage("", `changing ${backend}`);
  try {
    const result = overrides[mode][2] + (mode === "auto" ? "" : ` for ${duration(seconds)}`);
    const { unconfirmed, durable, alone } = await call("POST", "cluster/breakers", body);
    if (unconfirmed) showMessage("error", `▲ ${backend} ${result}, but ${unconfirmed.join(", ")} did not confirm it yet`);
    else if (!durable && !alone) showMessage("error", `▲ ${backend} ${result}, but that is not durable; repeat it`);
    else showMessage("ok", `● ${backend} ${result} on all nodes`);
  } catch (error) {
    showMessage("error", `▲ ${backend} was not changed: ${error.message}`);
  }
}

function showMessage(severity, message) {
  attribute(byId("message"), "class", `message ${severity}`);
  text(byId("message"), message);
}
