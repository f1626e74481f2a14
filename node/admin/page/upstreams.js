// The table of backends with their health, their circuit breakers, and the buttons that override the breakers.
import { call, may } from "./api.js";
import { attribute, badge, byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { ask } from "./form.js";
import { ago, between, count, duration } from "./format.js";
import { updateLoad, visibleByLoad } from "./load.js";

const healthBadges = {
  healthy: { severity: "ok", symbol: "●", label: "healthy" },
  unknown: { severity: "info", symbol: "○", label: "not checked" },
  unhealthy: { severity: "error", symbol: "✕", label: "unhealthy" },
  unreachable: { severity: "error", symbol: "✕", label: "unreachable" },
  unresolved: { severity: "error", symbol: "✕", label: "not resolved" },
};

const slowBadge = { severity: "warn", symbol: "▲", label: "slow" };

const breakerBadges = {
  closed: { severity: "info", symbol: "●", label: "closed" },
  suspect: { severity: "warn", symbol: "▲", label: "suspect" },
  half_open: { severity: "warn", symbol: "◐", label: "half open" },
  open: { severity: "error", symbol: "✕", label: "open" },
};
const noBreakerBadge = { severity: "info", symbol: "–", label: "" };

// The override buttons, by the mode that they set. They are not labeled "Open" and "Close", because an open breaker
// blocks traffic, and readers would expect the opposite.
const overrides = {
  open: {
    label: "Block",
    title: "Open the breaker: send no requests",
    result: "is blocked",
  },
  closed: {
    label: "Force",
    title: "Close the breaker: send requests even if they fail",
    result: "is forced to take requests",
  },
  auto: {
    label: "Auto",
    title: "Let the breaker decide",
    result: "is no longer overridden",
  },
};

/** Reports whether a breaker, or the breaker of a backend, is open or half open. */
export const isOpen = (breaker) => breaker.state === "open" || breaker.state === "half_open";

export const isDown = (backend) => Boolean(backend.down_on) || isOpen(backend);

function healthBadge(backend) {
  if (backend.slow && !backend.down_on) return slowBadge;
  return healthBadges[backend.health] ?? healthBadges.unknown;
}

export const healthOf = (backend) => (isOpen(backend) ? "breaker open" : healthBadge(backend).label);

/** Names the upstreams of a route, each with its condition, as in "large:8000 (backup, if model is large-*)". */
export function upstreamNames(route) {
  const groups = route.upstream_groups ?? [route];
  return groups.flatMap(({ upstreams, backups = [], if_json: ifJSON }) => {
    const conditions = [];
    if (ifJSON) conditions.push(`if ${ifJSON}`);
    else if (groups.length > 1) conditions.push("otherwise");

    const describe = (name, remarks) => (remarks.length > 0 ? `${name} (${remarks.join(", ")})` : name);
    return [
      ...upstreams.map((name) => describe(name, conditions)),
      ...backups.map((name) => describe(name, ["backup", ...conditions])),
    ];
  });
}

/**
 * Cross-references the backends, breakers and routes of a state, and modifies it in place. Each backend gets the fields
 * of its breaker and the labels of its `routes`, and each route gets its `backends`.
 */
export function linkBackends(state) {
  const byName = new Map();
  for (const backend of state.backends) byName.set(backend.backend, backend);
  for (const breaker of state.breakers) byName.set(breaker.backend, { ...byName.get(breaker.backend), ...breaker });
  state.backends = [...byName.values()].map((backend) => ({ ...backend, routes: [] }));

  const byUpstream = Map.groupBy(state.backends, (backend) => backend.upstream);
  for (const route of state.routes) {
    const upstreams = [...route.upstreams, ...(route.backups ?? [])];
    route.backends = upstreams.flatMap((upstream) => byUpstream.get(upstream) ?? []);
    for (const backend of route.backends) backend.routes.push(route.route);
  }
}

export function showBackends(state, me) {
  const mayOverride = may(me, "operator");
  const readOnlyReason = me.method === "open"
    ? "Read-only: set admin.token to override breakers from here."
    : "Overrides need the role operator.";
  byId("breakers-section").hidden = state.backends.length === 0;
  byId("read-only").hidden = mayOverride;
  text(byId("read-only"), readOnlyReason);

  const name = (backend) => backend.backend;
  const searchTexts = (backend) => [backend.backend, backend.routes, backend.health, backend.state];
  const shown = visibleByLoad("breakers", state.backends, { name, searchTexts, rank });

  syncChildren(byId("breakers"), shown, {
    key: name,
    create: createRow,
    update: (row, backend) => {
      updateRow(row, backend, state);
      updateOverride(row, backend, state.now);
    },
  });
}

/** Returns a sort key that puts the backends with the worst problems first. It is 0 for a backend without a problem. */
function rank(backend) {
  if (isDown(backend)) return -2;
  if (backend.slow || backend.override || backend.state === "suspect") return -1;
  return 0;
}

function createRow({ backend: name }) {
  const buttons = new Map(); // by mode
  for (const [mode, { label, title }] of Object.entries(overrides)) {
    const button = el("button", { type: "button", "data-mode": mode, title, "aria-label": `${label} ${name}` }, label);
    button.addEventListener("click", () => {
      if (mode === "open") askToBlock(name);
      else overrideBreaker(name, mode);
    });
    buttons.set(mode, button);
  }
  const buttonGroup = el("div", { class: "buttons", role: "group", "aria-label": `Override the breaker of ${name}` });
  buttonGroup.dataset.role = "operator";
  buttonGroup.append(...buttons.values());

  const parts = {
    routes: el("small"),
    rps: cell("Requests/s", "number"),
    mean: cell("Mean"),
    health: el("span"),
    reporters: el("small", { class: "inline" }),
    error: cell("", "error-cell"),
    breaker: el("span"),
    since: el("small"),
    probe: el("small"),
    override: el("small"),
  };

  const element = el("tr", { role: "row", "data-backend": name },
    rowHeader("Backend", el("b", {}, name), " ", parts.routes),
    parts.rps,
    parts.mean,
    cell("", "health-cell", parts.health, " ", parts.reporters),
    cell("Breaker", "breaker", parts.breaker, parts.since, parts.probe, parts.override),
    cell("", "actions-cell", buttonGroup),
    parts.error,
  );
  return { element, buttons, buttonGroup, ...parts };
}

function updateRow(row, backend, state) {
  attribute(row.element, "class", isDown(backend) ? "down" : null);
  text(row.routes, describeRoutes(backend.routes));
  updateLoad(row, backend);

  badge(row.health, healthBadge(backend));
  const reporters = backend.down_on ?? backend.slow_on;
  text(row.reporters, reporters ? `on ${describeNodes(reporters, state)}` : "");
  text(row.error, backend.last_error ? `${backend.last_error} (${ago(backend.last_error_at, state.now)})` : "");

  badge(row.breaker, breakerBadges[backend.state] ?? noBreakerBadge);
  text(row.since, describeSince(backend, state));
  text(row.probe, describeNextProbe(backend, state.now));
}

function updateOverride(row, backend, now) {
  const currentMode = backend.override?.state ?? "auto";
  row.buttonGroup.hidden = !backend.state; // the backend has no breaker
  for (const [mode, button] of row.buttons) {
    attribute(button, "aria-pressed", mode === currentMode ? "true" : "false");
  }

  text(row.override, describeOverride(backend.override, now));
}

function describeRoutes(labels) {
  if (labels.length > 1) return `${labels[0]} and ${count(labels.length - 1)} more`;
  return labels[0] ?? "";
}

function describeNodes(names, state) {
  if (names.length >= state.members.length) return "all nodes";
  if (names.length > 2) return `${names.length} nodes`;
  return names.join(", ");
}

/** Says how long a breaker that is not closed has been in its state, and which nodes have opened it. */
function describeSince(backend, state) {
  if (!backend.since || backend.state === "closed") return "";

  const howLong = `for ${duration(between(backend.since, state.now))}`;
  return backend.by.length > 0 ? `${howLong}, by ${describeNodes(backend.by, state)}` : howLong;
}

function describeNextProbe(backend, now) {
  if (!backend.next_probe) return "";

  const seconds = between(now, backend.next_probe);
  return seconds <= 0 ? "next probe due" : `next probe in ${duration(seconds)}`;
}

function describeOverride(override, now) {
  if (!override) return "";

  const effect = override.state === "open" ? "blocked" : "forced";
  return `${effect} for ${duration(between(now, override.until))} more, by ${override.by}`;
}

function askToBlock(backend) {
  const howLong = byId("hold-for").selectedOptions[0].text;
  ask({
    title: `Block the backend ${backend}?`,
    about: `It gets no requests for ${howLong}. Routes without another backend answer with 503.`,
    label: "Block",
    onConfirm: () => overrideBreaker(backend, "open"),
  });
}

/** Overrides the breaker of the named backend, and shows the result. */
async function overrideBreaker(backend, mode) {
  const body = { backend, state: mode };
  let result = overrides[mode].result;
  if (mode !== "auto") {
    body.for_s = Number(byId("hold-for").value);
    result += ` for ${duration(body.for_s)}`;
  }

  showMessage("", `changing ${backend}`);
  try {
    const { unconfirmed, durable, alone } = await call("POST", "cluster/breakers", body);
    if (unconfirmed) {
      showMessage("error", `▲ ${backend} ${result}, but ${unconfirmed.join(", ")} did not confirm it yet`);
    } else if (!durable && !alone) {
      showMessage("error", `▲ ${backend} ${result}, but that is not durable; repeat it`);
    } else {
      showMessage("ok", `● ${backend} ${result} on all nodes`);
    }
  } catch (error) {
    showMessage("error", `▲ ${backend} was not changed: ${error.message}`);
  }
}

function showMessage(severity, message) {
  attribute(byId("message"), "class", `message ${severity}`);
  text(byId("message"), message);
}
