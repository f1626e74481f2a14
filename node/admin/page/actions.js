// The forms for the admin API. They share one dialog, which also serves as the confirmation.
import { call, may } from "./api.js";
import { attribute, byId, el, text } from "./dom.js";
import { count } from "./format.js";

const keyNameField = { name: "name", label: "Name", required: "" };
const claimsField = { name: "claims", label: "Claims, one per line", rows: 2, placeholder: "plan=pro" };

/**
 * The forms, by name. If a form has `once`, its buttons stay disabled after a success, until it is opened again. So a
 * second click cannot replace the new secret that it shows.
 *
 * A field has a label and the attributes of its input. With `options` it is a select, and with `rows` a textarea.
 *
 * A button has a label, the role that it needs, and a function `run`. That function receives the values of the fields
 * by name, and returns the text to show as the result.
 */
const actions = {
  explain: {
    title: "Explain a request",
    about: "Shows what the running configuration does with a request. Nothing is sent to an upstream.",
    fields: [
      { name: "method", label: "Method", value: "GET", required: "" },
      { name: "url", label: "URL", placeholder: "https://api.example.com/orders/1", required: "", autofocus: "" },
      { name: "ip", label: "Client address", placeholder: "optional" },
      { name: "headers", label: "Headers, one per line", rows: 2, placeholder: "Accept: application/json" },
      { ...claimsField, label: "Claims of a valid token", placeholder: "sub=ann" },
    ],
    buttons: [{ label: "Explain", role: "viewer", run: explainRequest }],
  },

  addKey: {
    title: "Create an API key",
    about: "The key works on all nodes at once.",
    once: true,
    fields: [
      keyNameField,
      { name: "scope", label: "Scope", placeholder: "orders:read" },
      claimsField,
      { name: "expires", label: "Expires (00:00 UTC)", type: "date" },
    ],
    buttons: [{ label: "Create", role: "admin", run: addKey }],
  },

  rotateKey: {
    title: "Rotate an API key",
    about: "The key gets a new secret. Its name, claims and limits stay.",
    once: true,
    fields: [
      keyNameField,
      {
        name: "overlap",
        label: "The old secret expires",
        value: "3600",
        options: { 0: "now", 3600: "in 1 hour", 86400: "in 1 day", 604800: "in 7 days" },
      },
    ],
    buttons: [{ label: "Rotate", role: "admin", run: rotateKey }],
  },

  deleteKey: {
    title: "Delete an API key",
    about: "All nodes refuse the key at once. This cannot be undone.",
    fields: [keyNameField],
    buttons: [{ label: "Delete", role: "admin", run: deleteKey }],
  },

  revoke: {
    title: "Revoke tokens",
    about: "All nodes refuse one token, or all tokens issued to a user so far.",
    fields: [
      { name: "by", label: "Select by", options: { user: "user", jti: "token ID (jti)" } },
      { name: "value", label: "User or token ID", required: "" },
    ],
    buttons: [
      { label: "Revoke", role: "operator", run: revoke },
      { label: "Delete the revocation", role: "operator", run: deleteRevocation },
    ],
  },

  purge: {
    title: "Purge the cache",
    about: "Removes stored responses on all nodes.",
    fields: [
      {
        name: "by",
        label: "Select by",
        options: { path: "path", route: "route", tag: "tag", all: "nothing: purge everything" },
      },
      { name: "value", label: "Path, route or tag", placeholder: "/items/*" },
    ],
    buttons: [{ label: "Purge", role: "operator", run: purge }],
  },
};

async function explainRequest(values) {
  const request = { ...values, headers: parsePairs(values.headers, ":"), claims: parsePairs(values.claims, "=") };
  const result = await call("POST", "route", request);
  return result.text;
}

const keyPath = (name) => `keys/${encodeURIComponent(name)}`;
const describeNewKey = (key) => `Copy the key now. It is not shown again.\n\n${key}`;

async function addKey({ name, scope, claims, expires }) {
  const result = await call("POST", "keys", {
    name,
    scope,
    claims: parsePairs(claims, "="),
    expires_at: expires ? `${expires}T00:00:00Z` : undefined,
  });
  return withWarnings(describeNewKey(result.key), result);
}

async function rotateKey({ name, overlap }) {
  const result = await call("POST", `${keyPath(name)}/rotate`, { overlap_s: Number(overlap) });
  return withWarnings(describeNewKey(result.key), result);
}

async function deleteKey({ name }) {
  const result = await call("DELETE", keyPath(name));
  return withWarnings(`Deleted ${name}.`, result);
}

async function revoke({ by, value }) {
  const result = await call("POST", "auth/revocations", { [by]: value });
  return withWarnings(`Revoked ${value}.`, result);
}

async function deleteRevocation({ by, value }) {
  const result = await call("DELETE", "auth/revocations", { [by]: value });
  return withWarnings(`${value} is no longer revoked.`, result);
}

async function purge({ by, value }) {
  const body = by === "all" ? { all: true } : { [by]: value };
  const result = await call("POST", "cache/purge", body);
  return withWarnings(`Purged. URLs on this node: ${count(result.removed_here)}.`, result);
}

/** Appends the warnings from the receipt of a change to a message. */
function withWarnings(message, receipt) {
  const paragraphs = [message];
  if (!receipt.durable) {
    paragraphs.push("▲ The change is in effect, but not durable: it is lost if the nodes that have it restart.");
  }
  if (receipt.warning) paragraphs.push(`▲ Warning: ${receipt.warning}.`);
  if (receipt.unconfirmed?.length > 0) paragraphs.push(`▲ Not yet confirmed by ${receipt.unconfirmed.join(", ")}.`);
  return paragraphs.join("\n\n");
}

/** Parses lines such as name=value into an object. It skips blank lines, and throws an error for a malformed one. */
function parsePairs(input, separator) {
  const pairs = new Map();
  for (const line of input.split("\n")) {
    if (!line.trim()) continue;

    const at = line.indexOf(separator);
    if (at < 1) throw new Error(`each line must be name${separator}value, got "${line}"`);
    pairs.set(line.slice(0, at).trim(), line.slice(at + 1).trim());
  }
  return Object.fromEntries(pairs);
}

let viewer = null; // the user from the last call of showActionButtons

/** Shows each button that opens a form, or hides it if the user's role may not submit that form. */
export function showActionButtons(me) {
  viewer = me;

  for (const button of document.querySelectorAll("[data-action]")) {
    button.hidden = !actions[button.dataset.action].buttons.some(({ role }) => may(me, role));
    button.onclick = () => openAction(button.dataset.action, { name: button.dataset.key });
  }
}

/** Opens the named form with some fields filled in. */
export function openAction(name, values) {
  const action = actions[name];

  const handlers = new Map(); // the run function of each button element
  for (const { label, role, run } of action.buttons) {
    if (may(viewer, role)) handlers.set(el("button", {}, label), run);
  }
  const buttons = [...handlers.keys()];

  const result = el("pre", { id: "result", role: "status" });
  const form = el("form", {},
    el("p", {}, action.about),
    ...action.fields.map((field) => createField(field, values[field.name])),
    el("div", { class: "submit" }, ...buttons),
    result,
  );

  const showResult = ({ severity, message, disabled }) => {
    attribute(result, "class", severity);
    text(result, message);
    for (const button of buttons) button.disabled = disabled;
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    showResult({ severity: null, message: "…", disabled: true });
    try {
      const run = handlers.get(event.submitter);
      const message = await run(Object.fromEntries(new FormData(form)));
      showResult({ severity: "ok", message, disabled: Boolean(action.once) });
    } catch (error) {
      showResult({ severity: "error", message: `▲ ${error.message}`, disabled: false });
    }
  };

  const dialog = byId("action");
  text(byId("action-title"), action.title);
  byId("action-form").replaceChildren(form);
  dialog.onclose = () => {
    // The form may be showing a new API key, so it must not stay in the page.
    if (!dialog.open) form.remove();
  };
  dialog.showModal();

  const firstInput = form.querySelector("[autofocus]") ?? form.querySelector("input");
  firstInput?.focus();
}

/** Creates a labeled input for a field. givenValue, if defined, replaces the field's default value. */
function createField({ label, options, value, ...attributes }, givenValue) {
  let tag = "input";
  if (options) tag = "select";
  else if (attributes.rows) tag = "textarea";

  const input = el(tag, { ...attributes, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  for (const [optionValue, optionLabel] of Object.entries(options ?? {})) {
    input.append(el("option", { value: optionValue }, optionLabel));
  }
  input.value = givenValue ?? value ?? input.value;

  return el("label", {}, el("span", {}, label), input);
}
