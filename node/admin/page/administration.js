// The tables of API keys and of the changes that administrators have made.
import { byId, cell, el, syncChildren, text } from "./dom.js";
import { between, clock, count, duration } from "./format.js";
import { visible } from "./lists.js";

/** Formats the local date, such as 2030-01-31. */
const day = (at) => new Date(at).toLocaleDateString("en-CA");

/** Creates a cell for the named column with a value, and optionally a smaller text below it. */
function valueCell(column, value, detail) {
  const td = cell(column);
  td.append(value || "–", detail ? el("small", {}, detail) : "");
  return td;
}

export function showKeys(state) {
  const { total, recent } = state.keys;
  byId("keys-section").hidden = total === 0;

  let linkText = "JSON";
  if (total > recent.length) linkText = `${recent.length} most recently used or added; all ${count(total)} as JSON`;
  text(byId("all-keys"), linkText);

  const shown = visible("keys", recent, {
    searchTexts: (apiKey) => [apiKey.name, apiKey.scope, Object.values(apiKey.claims ?? {})],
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

/** Creates the buttons for a key. A key from the configuration file gets none, because it can only be changed there. */
function createKeyButtons({ name, source }) {
  const button = (action, label) =>
    el("button", { type: "button", "data-action": action, "data-key": name, "aria-label": `${label} ${name}` }, label);

  const buttons = el("div", { class: "row-actions" });
  if (source === "admin") buttons.append(button("rotateKey", "Rotate"), " ", button("deleteKey", "Delete"));
  return buttons;
}

function describeExpiry(apiKey, now) {
  if (!apiKey.expires_at) return "never";

  const secondsLeft = between(now, apiKey.expires_at);
  return secondsLeft > 0 ? `in ${duration(secondsLeft)}` : "▲ expired";
}

export function showChanges(state) {
  byId("changes-section").hidden = state.changes.length === 0;
  syncChildren(byId("changes"), state.changes, { key: (change) => change.id, create: createChangeRow });
}

function createChangeRow(change) {
  const element = el("tr", { role: "row" },
    valueCell("When", clock(change.at), day(change.at)),
    valueCell("Who", change.who, `from ${change.address}, through ${change.through}`),
    valueCell("What", change.action.replaceAll("_", " "), change.subject),
    valueCell("Old", change.old),
    valueCell("New", change.new),
  );
  return { element };
}
