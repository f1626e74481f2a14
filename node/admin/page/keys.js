// The table of API keys.
import { call } from "./api.js";
import { callerLink } from "./caller.js";
import { redraw } from "./current.js";
import { byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { between, count, date, duration } from "./format.js";
import { userOf } from "./identity.js";
import { keyButtons } from "./key-actions.js";
import { visible } from "./lists.js";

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
  const words = byId("search").value.trim();
  if (total === recent.length) return { keys: recent, about: "JSON" };

  const all = `all ${count(total)} as JSON`;
  if (!words) return { keys: recent, about: `${recent.length} most recently used or added; ${all}` };

  const found = searchAllKeys(words, state);
  if (!found) return { keys: recent, about: `searching…; ${all}` };
  if (found.error) return { keys: recent, about: `▲ the search has failed: ${found.error.message}; ${all}` };
  return { keys: found.keys, about: `${found.next ? `the first ${maxMatches}` : "all"} matches; ${all}` };
}

export function showKeys(state) {
  byId("keys-section").classList.toggle("without-plans", state.plans.length === 0);
  byId("all-keys").hidden = state.keys.total === 0;

  const { keys, about } = selectKeys(state);
  text(byId("all-keys"), about);

  const shown = visible("keys", keys, {
    searchTexts: (apiKey) => [apiKey.name, apiKey.scope, ...Object.values(apiKey.claims ?? {})],
  });
  syncChildren(byId("keys"), shown, {
    // update only refreshes the two cells with times. So the key includes all fields except last_used_at, and any other
    // change replaces the row.
    key: (apiKey) => JSON.stringify({ ...apiKey, last_used_at: null, plans: state.plans.length }),
    create: (apiKey) => createKeyRow(apiKey, state.plans.length > 0),
    update: (row, apiKey) => {
      text(row.expires, describeExpiry(apiKey, state.now));
      text(row.lastUsed, apiKey.last_used_at ? `${duration(between(apiKey.last_used_at, state.now))} ago` : "never");
    },
  });
}

function createKeyRow(apiKey, hasPlans) {
  const claims = Object.entries(apiKey.claims ?? {})
    .filter(([name]) => name !== "plan" || !hasPlans)
    .map(([name, value]) => `${name}: ${value}`);
  const expires = valueCell("Expires");
  const lastUsed = valueCell("Last used");

  const element = el("tr", { role: "row" },
    rowHeader("Name", callerLink(userOf(apiKey), "user", apiKey.name)),
    cell("Plan", "plan", apiKey.claims?.plan ?? "–"),
    valueCell("", claims.join(", "), apiKey.scope && `scope ${apiKey.scope}`),
    valueCell("Added by", apiKey.created_by ?? "the configuration", apiKey.created_at && date(apiKey.created_at)),
    expires,
    lastUsed,
    cell("", "actions-cell", el("div", { class: "row-actions" }, ...keyButtons(apiKey))),
  );
  return { element, expires, lastUsed };
}

function describeExpiry(apiKey, now) {
  if (!apiKey.expires_at) return "never";

  const secondsLeft = between(now, apiKey.expires_at);
  return secondsLeft > 0 ? `in ${duration(secondsLeft)}` : "▲ expired";
}
