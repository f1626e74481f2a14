// The table of circuit breakers and the buttons that override them.
import { attribute, badge, cell, each, el, text } from "./dom.js";
import { between, clock, count, duration } from "./format.js";

const byId = (id) => document.getElementById(id);
const states = {
  closed: ["ok", "●", "closed"], suspect: ["warn", "▲", "suspect"],
  half_open: ["warn", "◐", "half open"], open: ["error", "✕", "open"],
};
const labels = { open: "Open", closed: "Close", auto: "Auto" };
const order = { open: 0, half_open: 1, suspect: 2, closed: 3 };

export function breakers(state, me) {
  const writable = me.method !== "open" && me.role !== "viewer";
  byId("hold").hidden = !writable;
  byId("read-only").hidden = writable;
  text(byId("read-only"), me.method === "open" ? "Read-only: set admin.token to override breakers from here." : "Overrides need the role operator.");
  const sorted = [...state.breakers].sort((a, b) => order[a.state] - order[b.state] || a.backend.localeCompare(b.backend));
  each(byId("breakers"), sorted, (b) => b.backend, row, (tr, b) => fill(tr.parts, b, state, writable));
}

function row(b) {
  const parts = {
    state: el("span"), by: cell("Opened by", "by"), since: cell("For", "number"), probe: cell("Next probe", "number"),
    forced: el("small"), cached: el("small"), buttons: {},
  };
  const stateCell = cell("State");
  stateCell.append(parts.state);
  const group = el("div", { class: "buttons", role: "group", "aria-label": `Override the breaker of ${b.backend}` });
  for (const mode of ["open", "closed", "auto"]) {
    const button = el("button", { type: "button", "data-mode": mode, "aria-label": `${labels[mode]} ${b.backend}` }, labels[mode]);
    button.addEventListener("click", () => override(b.backend, mode));
    parts.buttons[mode] = button;
    group.append(button);
  }
  const overrideCell = cell("Override", "override");
  overrideCell.append(group, parts.forced);
  const tr = el("tr", { role: "row", "data-backend": b.backend }, el("th", { scope: "row", role: "rowheader", "data-label": "Backend" }, b.backend, parts.cached),
    stateCell, parts.by, parts.since, parts.probe, overrideCell);
  tr.parts = parts;
  return tr;
}

function fill(parts, b, state, writable) {
  badge(parts.state, ...(states[b.state] ?? ["info", "?", b.state]));
  text(parts.cached, b.from_cache ? `${count(b.from_cache.requests)} requests answered from the cache since ${clock(b.from_cache.since).slice(0, 5)}` : "");
  text(parts.by, b.by.map((name) => (name === state.self ? `${name} (this node)` : name)).join(", ") || "–");
  text(parts.since, b.since && b.state !== "closed" ? duration(between(b.since, state.now)) : "–");
  text(parts.probe, b.next_probe ? inTime(between(state.now, b.next_probe)) : "–");
  const forced = b.override?.state ?? "auto";
  for (const [mode, button] of Object.entries(parts.buttons)) {
    attribute(button, "aria-pressed", mode === forced ? "true" : "false");
    button.disabled = !writable;
  }
  text(parts.forced, b.override ? `forced ${forced} for ${duration(between(state.now, b.override.until))} more, by ${b.override.by}` : "");
}

const inTime = (seconds) => (seconds <= 0 ? "due" : `in ${duration(seconds)}`);

/** Overrides a breaker and shows the result. */
async function override(backend, mode) {
  const seconds = Number(byId("hold-for").value);
  const body = mode === "auto" ? { backend, state: mode } : { backend, state: mode, for_s: seconds };
  showMessage("", `setting ${backend} to ${mode}`);
  try {
    const response = await fetch("cluster/breakers", {
      method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body),
    });
    if (!response.ok) throw new Error(await errorText(response));
    const result = mode === "auto" ? "is no longer overridden" : `is forced ${mode} for ${duration(seconds)}`;
    const { unconfirmed } = await response.json();
    if (unconfirmed) showMessage("error", `▲ ${backend} ${result}, but ${unconfirmed.join(", ")} did not confirm it yet`);
    else showMessage("ok", `● ${backend} ${result} on all members`);
  } catch (error) {
    showMessage("error", `▲ ${backend} was not changed: ${error.message}`);
  }
}

async function errorText(response) {
  if (response.status === 401) return "the session has ended, log in again";
  // A proxy responds with a whole page, such as the login form of oauth2-proxy after its session has ended.
  if (response.headers.get("Content-Type")?.startsWith("text/html")) return `a proxy responded with ${response.status}, reload the page`;
  const body = await response.text();
  try {
    return JSON.parse(body).errors.map((e) => [e.field, e.error].filter(Boolean).join(" ")).join("; ");
  } catch {
    return body.trim() || `status ${response.status}`;
  }
}

function showMessage(severity, message) {
  attribute(byId("message"), "class", `message ${severity}`);
  text(byId("message"), message);
}
