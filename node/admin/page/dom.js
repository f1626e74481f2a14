// Helpers for the DOM. Elements are changed in place, so that focus and selection survive the
// update that arrives every second.

export const byId = (id) => document.getElementById(id);

/** Creates an element. The children are nodes or strings. A string is always text, so it is safe for any name. */
export const el = (name, attributes, ...children) => fill(document.createElement(name), attributes, children);

/** Creates an SVG element, as `el` does. */
export function svg(name, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);
}

function fill(node, attributes, children) {
  for (const [key, value] of Object.entries(attributes ?? {})) node.setAttribute(key, value);
  node.append(...children);
  return node;
}

/** Creates a button that does not submit a form. */
export function button(label, { onclick = null, className = "" } = {}) {
  const node = el("button", { type: "button", class: className }, label);
  node.onclick = onclick;
  return node;
}

/** Sets the text of an element if it has changed. */
export function text(node, value) {
  const next = String(value);
  if (node.textContent !== next) node.textContent = next;
}

/** Sets an attribute if it has changed. If value is null, it removes the attribute. */
export function attribute(node, name, value) {
  if (value === null) node.removeAttribute(name);
  else if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
}

/** For each parent that syncChildren has filled, a Map of its rows by key. */
const rowsByParent = new WeakMap();

/**
 * Gives parent one child for each item, in the order of the items. A child is reused as long as its key exists.
 *
 * - key(item) identifies an item across calls.
 * - create(item) is called for a new key, and returns a row: an object with the child as `element`, and any parts of
 *   the child that update needs.
 * - update(row, item) is called for every item, new or not. It is optional.
 */
export function syncChildren(parent, items, { key, create, update }) {
  const oldRows = rowsByParent.get(parent) ?? new Map();

  // Remove the obsolete children first. Otherwise, the loop below would move each remaining child in front of them, and
  // an element loses the focus when it is moved.
  const keys = new Set(items.map(key));
  for (const [rowKey, row] of oldRows) {
    if (!keys.has(rowKey)) row.element.remove();
  }

  const rows = new Map();
  let cursor = parent.firstElementChild; // the first child that is not yet in its final position
  for (const item of items) {
    const rowKey = key(item);
    const row = rows.get(rowKey) ?? oldRows.get(rowKey) ?? create(item);
    rows.set(rowKey, row);

    if (row.element === cursor) cursor = cursor.nextElementSibling;
    else parent.insertBefore(row.element, cursor);

    update?.(row, item);
  }

  rowsByParent.set(parent, rows);
}

/** Creates a table cell. label names its column, for narrow screens, which show each row as a card. */
export function cell(label, className = "", ...children) {
  return el("td", { role: "cell", "data-label": label, class: className }, ...children);
}

/** Creates the cell that names a table row. label names its column. */
export function rowHeader(label, ...children) {
  return el("th", { scope: "row", role: "rowheader", "data-label": label }, ...children);
}

/**
 * Turns an element into a status badge. It has a symbol and a word besides its color, so it is readable without color.
 */
export function badge(node, { severity, symbol, label }) {
  attribute(node, "class", `badge ${severity}`);
  text(node, `${symbol} ${label}`);
}

/** Creates a short label on a tinted background. The severity is ok, warn, error, info or accent. */
export const tag = (severity, label) => el("span", { class: `tag ${severity}` }, label);

/** Creates a box with a warning or an error. */
export const notice = (severity, ...children) => el("p", { class: `notice ${severity}` }, "▲ ", ...children);

/** Creates an item for a list of the class "rows". title and buttons are lists of children. */
export function listRow(title, detail, buttons = []) {
  return el("li", {},
    el("div", {}, el("p", {}, ...title), el("small", {}, detail)),
    el("div", { class: "row-actions" }, ...buttons),
  );
}

const sparklineWidth = 64;
const sparklineHeight = 16;
const sparklinePoints = 60; // one for each second

/** Creates an empty chart of the last minute. */
export function sparkline() {
  const viewBox = `0 0 ${sparklineWidth} ${sparklineHeight}`;
  return svg("svg", { class: "spark", viewBox, "aria-hidden": "true" }, svg("polyline"));
}

/** Draws values as a line, with the newest at the right edge. The vertical axis begins at zero. */
export function drawSparkline(root, values) {
  const top = Math.max(...values, 1e-9); // never 0, because it is a divisor
  const step = sparklineWidth / (sparklinePoints - 1);

  const points = values.map((value, i) => {
    const x = sparklineWidth - (values.length - 1 - i) * step;
    const y = sparklineHeight - 1 - (value / top) * (sparklineHeight - 2); // with a margin of 1 above and below
    return `${x.toFixed(1)},${y.toFixed(1)}`;
  });
  attribute(root.firstElementChild, "points", points.join(" "));
}
