// The forms for the admin API. They share one dialog, which also serves as the confirmation.
import { call, may } from "./api.js";
import { attribute, byId, el, text } from "./dom.js";
import { count, duration } from "./format.js";

const keyPath = (v) => `keys/${encodeURIComponent(v.name)}`;
const bucketPath = (v) => `limits/${encodeURIComponent(v.limit)}?key=${encodeURIComponent(v.key)}`;
const describeUsage = (b) => b.capacity === undefined ? `${count(b.used)} used`
  : `${count(b.used)} of ${count(b.capacity)} used, ${count(b.remaining)} remaining`;
const describeBucket = (b) => describeUsage(b) + (b.used > 0 ? `, reset in ${duration(b.reset_s)}` : "")
  + (b.warning ? `\n\n▲ Warning: ${b.warning}.` : "");
const showKey = (r) => `Copy the key now. It is not shown again.\n\n${r.key}`;
const keyName = { name: "name", label: "Name", required: "" };
const claims = { name: "claims", label: "Claims, one per line", rows: 2, placeholder: "plan=pro" };
const revocation = (v) => ({ [v.by]: v.value });

/**
 * A field has a label and the attributes of its input; with options it is a select, and with rows a textarea.
 * A button is its label, the role that it needs, and a function from the values of the fields to the text of the result.
 */
const actions = {
  explain: {
    title: "Explain a request", about: "Shows what the running configuration does with a request. Nothing is sent to an upstream.",
    fields: [
      { name: "method", label: "Method", value: "GET", required: "" },
      { name: "url", label: "URL", placeholder: "https://api.example.com/orders/1", required: "", autofocus: "" },
      { name: "ip", label: "Client address", placeholder: "optional" },
      { name: "headers", label: "Headers, one per line", rows: 2, placeholder: "Accept: application/json" },
      { ...claims, label: "Claims of a valid token", placeholder: "sub=ann" },
    ],
    buttons: [["Explain", "viewer", async (v) => (await call("POST", "route", { ...v, headers: pairs(v.headers, ":"), claims: pairs(v.claims, "=") })).text]],
  },
  caller: {
    title: "Look up a caller", about: "Shows what a caller has used of a limit. A reset refunds all of it.",
    fields: [
      { name: "limit", label: "Limit", list: "limit-names", required: "" },
      { name: "key", label: "Caller", placeholder: "a user, an address or a value; empty for a global limit" },
    ],
    buttons: [
      ["Look up", "viewer", async (v) => describeBucket(await call("GET", bucketPath(v)))],
      ["Reset", "operator", async (v) => {
        const bucket = await call("GET", bucketPath(v));
        return describeBucket(bucket.used > 0 ? await call("POST", bucketPath(v), { return: bucket.used }) : bucket);
      }],
    ],
  },
  addKey: {
    title: "Create an API key", about: "The key works on all nodes at once.", once: true,
    fields: [keyName, { name: "scope", label: "Scope", placeholder: "orders:read" }, claims, { name: "expires", label: "Expires (00:00 UTC)", type: "date" }],
    buttons: [["Create", "admin", (v) => change("POST", "keys", {
      name: v.name, scope: v.scope, claims: pairs(v.claims, "="), expires_at: v.expires ? `${v.expires}T00:00:00Z` : undefined,
    }, showKey)]],
  },
  rotateKey: {
    title: "Rotate an API key", about: "The key gets a new secret. Its name, claims and limits stay.", once: true,
    fields: [keyName, { name: "overlap", label: "The old secret expires", value: "3600", options: { 0: "now", 3600: "in 1 hour", 86400: "in 1 day", 604800: "in 7 days" } }],
    buttons: [["Rotate", "admin", (v) => change("POST", `${keyPath(v)}/rotate`, { overlap_s: Number(v.overlap) }, showKey)]],
  },
  deleteKey: {
    title: "Delete an API key", about: "All nodes refuse the key at once. This cannot be undone.",
    fields: [keyName],
    buttons: [["Delete", "admin", (v) => change("DELETE", keyPath(v), undefined, () => `Deleted ${v.name}.`)]],
  },
  revoke: {
    title: "Revoke tokens", about: "All nodes refuse one token, or all tokens issued to a user so far.",
    fields: [{ name: "by", label: "Select by", options: { user: "user", jti: "token ID (jti)" } }, { name: "value", label: "User or token ID", required: "" }],
    buttons: [
      ["Revoke", "operator", (v) => change("POST", "auth/revocations", revocation(v), () => `Revoked ${v.value}.`)],
      ["Delete the revocation", "operator", (v) => change("DELETE", "auth/revocations", revocation(v), () => `${v.value} is no longer revoked.`)],
    ],
  },
  purge: {
    title: "Purge the cache", about: "Removes stored responses on all nodes.",
    fields: [
      { name: "by", label: "Select by", options: { path: "path", route: "route", tag: "tag", all: "nothing: purge everything" } },
      { name: "value", label: "Path, route or tag", placeholder: "/items/*" },
    ],
    buttons: [["Purge", "operator", (v) => change("POST", "cache/purge", { [v.by]: v.by === "all" || v.value },
      (r) => `Purged. URLs on this node: ${count(r.removed_here)}.`)]],
  },
};

/** Sends a change, and adds the warnings of its receipt to the description of the result. */
async function change(method, path, body, describe) {
  const result = await call(method, path, body);
  return [
    describe(result),
    !result.durable && "▲ The change is in effect, but not durable: it is lost if the nodes that have it restart.",
    result.warning && `▲ Warning: ${result.warning}.`,
    result.unconfirmed?.length > 0 && `▲ Not yet confirmed by ${result.unconfirmed.join(", ")}.`,
  ].filter(Boolean).join("\n\n");
}

/** Reads lines such as name=value. */
function pairs(lines, separator) {
  return Object.fromEntries(lines.split("\n").filter((line) => line.trim()).map((line) => {
    const at = line.indexOf(separator);
    if (at < 1) throw new Error(`each line must be name${separator}value, got "${line}"`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  }));
}

let latest = null; // the state and the user

/** Shows the buttons that the user may use. */
export function actionButtons(state, me) {
  latest = { state, me };
  for (const button of document.querySelectorAll("[data-action]")) {
    button.hidden = !actions[button.dataset.action].buttons.some(([, role]) => may(me, role));
    button.onclick = () => openAction(button.dataset.action, { name: button.dataset.key });
  }
}

/** Opens a form with some fields filled in. With submit, it also presses the first button. */
export function openAction(name, values, submit = false) {
  const action = actions[name];
  const buttons = action.buttons.filter(([, role]) => may(latest.me, role)).map(([label, , run]) => Object.assign(el("button", {}, label), { run }));
  const result = el("pre", { id: "result", role: "status" });
  const form = el("form", {}, el("p", {}, action.about), ...action.fields.map((f) => field(f, values[f.name])),
    name === "caller" ? limitNames(latest.state) : "", el("div", { class: "submit" }, ...buttons), result);
  form.onsubmit = async (event) => {
    event.preventDefault();
    const show = (severity, message, disabled) => {
      attribute(result, "class", severity);
      text(result, message);
      for (const button of buttons) button.disabled = disabled;
    };
    show(null, "…", true);
    try {
      show("ok", await event.submitter.run(Object.fromEntries(new FormData(form))), Boolean(action.once));
    } catch (error) {
      show("error", `▲ ${error.message}`, false);
    }
  };
  text(byId("action-title"), action.title);
  byId("action-form").replaceChildren(form);
  byId("action").onclose = () => byId("action").open || form.remove(); // it can show a new key
  byId("action").showModal();
  (form.querySelector("[autofocus]") ?? form.querySelector("input"))?.focus();
  if (submit) form.requestSubmit(buttons[0]);
}

function field({ label, options, value, ...attributes }, given) {
  const input = el(options ? "select" : attributes.rows ? "textarea" : "input", { ...attributes, autocomplete: "off", autocapitalize: "off", spellcheck: "false" },
    ...Object.entries(options ?? {}).map(([option, name]) => el("option", { value: option }, name)));
  input.value = given ?? value ?? input.value;
  return el("label", {}, el("span", {}, label), input);
}

function limitNames(state) {
  const all = [...state.global_rate_limit, ...[...state.plans, ...state.routes].flatMap((owner) => owner.limits)];
  return el("datalist", { id: "limit-names" }, ...[...new Map(all.map((l) => [l.name || l.id, l.about]))].map(([value, about]) => el("option", { value }, about)));
}
