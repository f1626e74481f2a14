// The API keys, and the changes that administrators have made.
import { call } from "./api.js";
import { openCaller } from "./caller.js";
import { button, byId, cell, el, syncChildren, text } from "./dom.js";
import { between, clock, count, duration } from "./format.js";
import { redraw, visible } from "./lists.js";

/** Formats the local date, such as 2030-01-31. */
const day = (at) => new Date(at).toLocaleDateString("en-CA");

/** Creates a cell for the named column with a value, and optionally a smaller text below it. */
function valueCell(column, value, detail) {
  const td = cell(column);
  td.append(value || "–", detail ? el("small", {}, detail) : "");
  return td;
}

const searchDelay = 200; // ms; the pause in typing after which the node is asked
const maxMatches = 200;

/** The latest search among all keys. Its `result` is null until the node has responded. */
let search = { id: "", timer: 0, result: null };

/**
 * Returns the keys that match the filter, as {keys, next, error}, or null while they are loading. The state has only
 * the recent keys, so this asks the node. It asks again after each change by an administrator.
 */
function searchAllKeys(words, state) {
  const id = JSON.stringify([words, state.keys.total, state.changes[0]?.id]);
  if (id === search.id) return search.result;

  clearTimeout(search.timer);
  const started = { id, result: null };
  started.timer = setTimeout(async () => {
    const path = `keys?limit=${maxMatches}&search=${encodeURIComponent(words)}`;
    started.result = await call("GET", path).catch((error) => ({ keys: [], error }));
    redraw();
  }, searchDelay);
  search = started;
  return null;
}

/** Returns the keys that the table can show, and a text that says which ones these are. */
function selectKeys(state) {
  const { total, recent } = state.keys;
  const words = byId("filter").value.trim();
  if (total === recent.length) return { keys: recent, about: "JSON" };

  const all = `all ${count(total)} as JSON`;
  if (!words) return { keys: recent, about: `${recent.length} most recently used or added; ${all}` };

  const found = searchAllKeys(words, state);
  if (!found) return { keys: recent, about: `searching…; ${all}` };
  if (found.error) return { keys: recent, about: `▲ the search has failed: ${found.error.message}; ${all}` };
  return { keys: found.keys, about: `${found.next ? `the first ${maxMatches}` : "all"} matches; ${all}` };
}

export function showKeys(state) {
  byId("keys-section").hidden = state.keys.total === 0;
  byId("keys-link").hidden = state.keys.total === 0;

  const { keys, about } = selectKeys(state);
  text(byId("all-keys"), about);

  const shown = visible("keys", keys, {
    searchTexts: (apiKey) => [apiKey.name, apiKey.scope, ...Object.values(apiKey.claims ?? {})],
  });
  syncChildren(byId("keys"), shown, {
    // update only refreshes the two cells with times. So the key includes all fields except last_used_at, and any other
    // change replaces the row.
    key: (apiKey) => JSON.stringify({ ...apiKey, last_used_at: null }),
    create: createKeyRow,
    update: (row, apiKey) => {
      text(row.expires, describeExpiry(apiKey, state.now));
      text(row.lastUsed, apiKey.last_used_at ? `${duration(between(apiKey.last_used_at, state.now))} ago` : "never");
    },
  });
}

function createKeyRow(apiKey) {
  const claims = Object.entries(apiKey.claims ?? {}).map(([name, value]) => `${name}=${value}`);
  const expires = valueCell("Expires");
  const lastUsed = valueCell("Last used");

  const element = el("tr", { role: "row" },
    valueCell("Name", apiKey.name),
    valueCell("Scope and claims", apiKey.scope, claims.join(", ")),
    valueCell("Added by", apiKey.created_by ?? "the configuration", apiKey.created_at && day(apiKey.created_at)),
    expires,
    lastUsed,
    valueCell("", createKeyButtons(apiKey)),
  );
  return { element, expires, lastUsed };
}

/** Creates the buttons for a key. A key from the configuration file can only be changed there. */
function createKeyButtons({ name, source }) {
  const formButton = (action, label) =>
    el("button", { type: "button", "data-action": action, "data-key": name, "aria-label": `${label} ${name}` }, label);

  const buttons = el("div", { class: "row-actions" }, button("Usage", { onclick: () => openCaller(`key:${name}`) }));
  if (source === "admin") buttons.append(" ", formButton("rotateKey", "Rotate"), " ", formButton("deleteKey", "Delete"));
  return buttons;
}

function describeExpiry(apiKey, now) {
  if (!apiKey.expires_at) return "never";

  const secondsLeft = between(now, apiKey.expires_at);
  return secondsLeft > 0 ? `in ${duration(secondsLeft)}` : "▲ expired";
}

export function showChanges(state) {
  byId("changes-section").hidden = state.changes.length === 0;

  const searchTexts = (change) => [change.who, change.action.replaceAll("_", " "), change.subject];
  const shown = visible("changes", state.changes, { searchTexts });
  syncChildren(byId("changes"), shown, { key: (change) => change.id, create: createChangeRow });
}

/** Creates one line for a change, which expands to its details. */
function createChangeRow(change) {
  const summary = el("summary", {},
    el("time", { datetime: change.at }, `${day(change.at)} ${clock(change.at)}`),
    " ",
    el("b", {}, change.who),
    `: ${change.action.replaceAll("_", " ")} ${change.subject}`,
  );
  const details = [
    `Before: ${change.old || "–"}`,
    `After: ${change.new || "–"}`,
    `From ${change.address}, through ${change.through}`,
  ];
  return { element: el("li", {}, el("details", {}, summary, el("p", {}, details.join("\n")))) };
}
