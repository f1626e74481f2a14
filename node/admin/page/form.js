// The dialog for actions. It asks the question, sends the request to the admin API, and shows the result.
//
// An action has a `name`, the `label` of its button, the `role` that it needs, and optionally a `style`, which is
// "primary" or "danger". Its function form(subject) returns:
//
// - title and about. For a destructive action, they name the consequence.
// - fields, each with a label and the attributes of its input. With `options`, a list of [value, label], it is a
//   select. With `rows`, it is a textarea.
// - buttons, each with a label and a function `run`, which receives the values of the fields by name, and returns an
//   outcome: {message, warnings}.
// - update(inputs), optionally, which adapts the inputs to each other at the start and after each change.
// - once, if a success must not be repeated by a second click, which could replace a new secret.
// - noRetry, if the action must not be repeated after an error either, because it may have taken effect.
import { announceChange } from "./current.js";
import { attribute, button, byId, el, text } from "./dom.js";
import { searchBox } from "./lists.js";

const dialog = byId("action");

/** Creates the button for an action on a subject. It is only visible to the roles that may use it. */
export function actionButton(action, subject) {
  const node = button(action.label, { onclick: () => openAction(action, subject), className: action.style });
  node.dataset.action = action.name;
  node.dataset.role = action.role;
  if (subject?.name) node.ariaLabel = `${action.label}: ${subject.name}`;
  return node;
}

export function openAction(action, subject) {
  const { title, about, fields = [], buttons, update, once, noRetry } = action.form(subject);

  const handlers = new Map(); // the run function of each button element
  for (const { label, run } of buttons) {
    const style = handlers.size === 0 ? `primary ${action.style ?? ""}` : "";
    handlers.set(el("button", { class: style }, label), run);
  }

  const close = button("Cancel", { onclick: () => dialog.close() });
  const result = el("pre", { id: "result", role: "status" });
  const form = el("form", {},
    el("p", {}, about),
    ...fields.map(createField),
    result,
    el("div", { class: "submit" }, ...handlers.keys(), close),
  );

  let isPending = false;
  const showResult = (severity, message, { disabled }) => {
    attribute(result, "class", severity);
    text(result, message);
    for (const submit of handlers.keys()) submit.disabled = disabled;
  };
  form.oninput = () => update?.(form.elements);
  form.onsubmit = async (event) => {
    event.preventDefault();
    showResult(null, "…", { disabled: true });
    text(close, "Close");
    isPending = true;
    try {
      const run = handlers.get(event.submitter);
      const { message, warnings = [] } = await run(Object.fromEntries(new FormData(form)));
      const paragraphs = [message, ...warnings.map((warning) => `▲ ${warning}`)];
      showResult(warnings.length > 0 ? "warn" : "ok", paragraphs.join("\n\n"), { disabled: Boolean(once) });
      close.focus();
    } catch (error) {
      showResult("error", `▲ ${error.message}`, { disabled: Boolean(noRetry) });
    }
    isPending = false;
    announceChange(); // also after an error, because a part of the change may have been made
  };

  text(byId("action-title"), title);
  byId("action-form").replaceChildren(form);
  dialog.dataset.form = action.name;
  dialog.onclose = () => {
    if (dialog.open) return; // the next form has opened already

    // The result can be the only copy of a new secret. So it must be shown, and must not stay in the page afterwards.
    if (isPending) {
      dialog.showModal();
    } else {
      form.remove();
      restoreFocus();
    }
  };
  update?.(form.elements);
  dialog.showModal();

  // A plain question starts on Cancel, so that pressing Enter twice destroys nothing.
  const first = form.querySelector("[autofocus]") ?? form.querySelector("input, select") ?? close;
  first.focus();
}

/** Keeps the keyboard nearby if the action has removed the button that had the focus. */
function restoreFocus() {
  const { activeElement, body } = document;
  if (activeElement === body || dialog.contains(activeElement)) {
    const nearby = document.querySelector("dialog[open] button") ?? searchBox();
    nearby.focus({ preventScroll: true });
  }
}

/** Asks before a destructive action that shows its result elsewhere. */
export function ask({ title, about, label, onConfirm }) {
  const run = () => {
    dialog.close();
    onConfirm();
    return outcome("");
  };
  openAction({ name: "question", style: "danger", form: () => ({ title, about, buttons: [{ label, run }] }) });
}

/** Creates a labeled input for a field. */
function createField({ label, options, value, ...attributes }) {
  let tag = "input";
  if (options) tag = "select";
  else if (attributes.rows) tag = "textarea";

  const input = el(tag, { ...attributes, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  for (const [optionValue, optionLabel] of options ?? []) {
    input.append(el("option", { value: optionValue }, optionLabel));
  }
  input.value = value ?? input.value;

  return el("label", {}, el("span", {}, label), input);
}

/** Returns the outcome of a change, with the warnings from its receipts. */
export function outcome(message, ...receipts) {
  const warnings = new Set();
  for (const { durable, alone, warning, unconfirmed } of receipts) {
    if (durable === false) {
      warnings.add("The change is in effect, but not durable: it is lost if the nodes that have it restart.");
    }
    if (alone) warnings.add("To keep changes, set both redis.url and cluster.secret_key.");
    if (warning) warnings.add(`Warning: ${warning}.`);
    if (unconfirmed?.length > 0) warnings.add(`Not yet confirmed by ${unconfirmed.join(", ")}.`);
  }
  return { message, warnings: [...warnings] };
}

/** The options for the end of an override or a block, in seconds. */
export const endOptions = [[3600, "in 1 hour"], [86400, "in 1 day"], [604800, "in 7 days"], [2592000, "in 30 days"]];

/** Parses lines such as name=value into an object. It skips blank lines, and throws an error for a malformed one. */
export function parsePairs(input, separator) {
  const pairs = new Map();
  for (const line of input.split("\n")) {
    if (!line.trim()) continue;

    const at = line.indexOf(separator);
    if (at < 1) throw new Error(`each line must be name${separator}value, got "${line}"`);
    pairs.set(line.slice(0, at).trim(), line.slice(at + 1).trim());
  }
  return Object.fromEntries(pairs);
}
