// Helpers for the DOM. Elements are changed in place, so that focus and selection survive the
// update that arrives every second.

export const byId = (id) => document.getElementById(id);

/** Makes an element; children are nodes or text. */
export function el(name, attributes = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  node.append(...children);
  return node;
}

export function button(label, onclick = null, className = "") {
  return Object.assign(el("button", { type: "button", class: className }, label), { onclick });
}

/** Sets the text of an element if it has changed. */
export function text(node, value) {
  const next = String(value);
  if (node.textContent !== next) node.textContent = next;
}

/** Sets an attribute if it has changed, and removes it for null. */
export function attribute(node, name, value) {
  if (value === null) node.removeAttribute(name);
  else if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
}

/**
 * Gives parent one child for each item, in this order. A child is reused as long as
 * its key exists.
 */
export function each(parent, items, key, make, fill) {
  const known = parent.made ?? new Map();
  const next = new Map();
  const kept = new Set(items.map(key));
  for (const [name, node] of known) if (!kept.has(name)) node.remove(); // first, because a child that is moved loses the focus
  let place = parent.firstElementChild;
  for (const item of items) {
    const name = key(item);
    const node = next.get(name) ?? known.get(name) ?? make(item);
    if (node === place) place = place.nextElementSibling;
    else parent.insertBefore(node, place);
    next.set(name, node);
    fill(node, item);
  }
  parent.made = next;
}

/**
 * Makes a table cell with the name of its column. Narrow screens show rows as cards and
 * need the name.
 */
export function cell(label, className = "") {
  return el("td", { role: "cell", "data-label": label, class: className });
}

/** Makes a table cell with content. */
export function cellOf(label, className, ...children) {
  const td = cell(label, className);
  td.append(...children);
  return td;
}

/** Shows a state with a symbol, a word and a color, so that it can be read without colors. */
export function badge(node, severity, symbol, label) {
  attribute(node, "class", `badge ${severity}`);
  text(node, `${symbol} ${label}`);
}

const svg = "http://www.w3.org/2000/svg";
const width = 64;
const height = 16;

/** Makes an empty chart of the last minute. */
export function sparkline() {
  const root = document.createElementNS(svg, "svg");
  for (const [key, value] of Object.entries({ class: "spark", viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" })) root.setAttribute(key, value);
  root.append(document.createElementNS(svg, "polyline"));
  return root;
}

/** Draws values as a line, the newest at the right end; it begins at zero. */
export function draw(spark, values) {
  const top = Math.max(...values, 1e-9);
  const step = width / 59;
  const points = values.map((v, i) => {
    const x = width - (values.length - 1 - i) * step;
    return `${x.toFixed(1)},${(height - 1 - (v / top) * (height - 2)).toFixed(1)}`;
  });
  attribute(spark.firstElementChild, "points", points.join(" "));
}
