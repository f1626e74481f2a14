// The tables of API keys and of the changes that administrators have made.
import { byId, cell, each, el, text } from "./dom.js";
import { between, clock, count, duration } from "./format.js";
import { visible } from "./lists.js";

const day = (at) => new Date(at).toLocaleDateString("en-CA"); // 2030-01-31

/** Makes a row. Each cell is the name of its column, a text, and optionally a smaller text below it. */
function row(cells) {
  return el("tr", { role: "row" }, ...cells.map(([label, value, detail]) => {
    const td = cell(label);
    td.append(value || "–", detail ? el("small", {}, detail) : "");
    return td;
  }));
}

/** A key from the configuration file can only be changed there. */
function keyButtons(k) {
  const button = (action, label) => el("button", { type: "button", "data-action": action, "data-key": k.name, "aria-label": `${label} ${k.name}` }, label);
  return el("div", { class: "row-actions" }, ...(k.source === "admin" ? [button("rotateKey", "Rotate"), " ", button("deleteKey", "Delete")] : []));
}

export function keys(state) {
  const { total, recent } = state.keys;
  byId("keys-section").hidden = total === 0;
  text(byId("all-keys"), total > recent.length ? `${recent.length} most recently used or added; all ${count(total)} as JSON` : "JSON");
  const shown = visible("keys", recent, (k) => [k.name, k.scope, Object.values(k.claims ?? {})]);
  each(byId("keys"), shown, (k) => JSON.stringify({ ...k, last_used_at: null }), (k) => row([
    ["Name", k.name],
    ["Scope and claims", k.scope, Object.entries(k.claims ?? {}).map(([name, value]) => `${name}=${value}`).join(", ")],
    ["Added by", k.created_by ?? "the configuration", k.created_at && day(k.created_at)],
    ["Expires"], ["Last used"], ["", keyButtons(k)],
  ]), (tr, k) => {
    const left = k.expires_at && between(state.now, k.expires_at);
    text(tr.children[3], !k.expires_at ? "never" : left > 0 ? `in ${duration(left)}` : "▲ expired");
    text(tr.children[4], k.last_used_at ? `${duration(between(k.last_used_at, state.now))} ago` : "never");
  });
}

export function changes(state) {
  byId("changes-section").hidden = state.changes.length === 0;
  each(byId("changes"), state.changes, (c) => c.id, (c) => row([
    ["When", clock(c.at), day(c.at)],
    ["Who", c.who, `from ${c.address}, through ${c.through}`],
    ["What", c.action.replaceAll("_", " "), c.subject],
    ["Old", c.old], ["New", c.new],
  ]), () => {});
}
