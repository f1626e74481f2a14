// The dialog that shows what one caller has used of all limits.
import { call, may } from "./api.js";
import { bar, button, byId, el } from "./dom.js";
import { allowance, count, duration, plural } from "./format.js";

const form = byId("caller-form");
let mayReset = false;
let latestRequest = 0; // the number of the request whose response is to be shown

/** Tells the dialog who is using the page. */
export function setViewer(me) {
  mayReset = may(me, "operator");
}

/** Opens the dialog. If key is not empty, it looks that caller up at once. */
export function openCaller(key) {
  latestRequest++;
  form.elements.key.value = key;
  byId("caller-result").replaceChildren();
  byId("caller").showModal();
  if (key) lookUp(key);
}

/** Shows the limits of a caller. If change is given, it is awaited first. */
async function lookUp(key, change) {
  const request = ++latestRequest;
  byId("caller-result").replaceChildren("…");

  let result;
  try {
    await change?.();
    result = describeCaller(key, await call("GET", `limits?key=${encodeURIComponent(key)}`));
  } catch (error) {
    result = [el("pre", { class: "error" }, `▲ ${error.message}`)];
  }
  if (request === latestRequest) byId("caller-result").replaceChildren(...result);
}

/** Returns the elements for the buckets of a caller. Most are unused, so those are collapsed. */
function describeCaller(key, buckets) {
  const list = (some) => el("ul", { class: "buckets" }, ...some.map((bucket) => createRow(key, bucket)));
  // Quotas come first, because they take longest to reset.
  const used = buckets.filter((bucket) => bucket.used > 0).sort((a, b) => b.reset_s - a.reset_s);
  const unused = buckets.filter((bucket) => bucket.used === 0);

  const elements = [used.length > 0 ? list(used) : el("p", {}, `Nothing is used under the name ${key} right now.`)];
  if (unused.length > 0) {
    elements.push(el("details", {}, el("summary", {}, plural(unused.length, "unused limit")), list(unused)));
  }
  return elements;
}

function createRow(key, bucket) {
  const capacity = bucket.capacity;
  const amount = capacity ? `${count(bucket.used)} of ${count(capacity)}` : `${count(bucket.used)} used`;

  const remarks = [allowance(bucket)];
  if (bucket.shadow) remarks.push("shadow, denies nothing");
  if (bucket.key !== key) remarks.push(`counted as ${bucket.key}`);
  if (bucket.used > 0 && bucket.reset_s > 0) remarks.push(`resets in ${duration(bucket.reset_s)}`);
  if (bucket.warning) remarks.push(`▲ ${bucket.warning}`);

  // Requests in progress cannot be refunded. Their limits are the only ones without a reset time.
  const canReset = mayReset && bucket.used > 0 && bucket.reset_s > 0;

  return el("li", {},
    el("b", {}, bucket.limit),
    capacity ? bar(bucket.used / capacity) : el("span"),
    el("span", { class: "number" }, amount),
    canReset ? button("Reset", { onclick: () => reset(key, bucket) }) : el("span"),
    el("small", {}, remarks.join(" · ")),
  );
}

/** Refunds what a bucket has used. That changes the caller's bill, so it asks first. */
function reset(key, bucket) {
  if (!confirm(`Refund ${count(bucket.used)} of the limit ${bucket.limit} to ${bucket.key}?`)) return;

  const path = `limits/${encodeURIComponent(bucket.limit)}?key=${encodeURIComponent(bucket.key)}`;
  lookUp(key, () => call("POST", path, { return: bucket.used }));
}

form.onsubmit = (event) => {
  event.preventDefault();
  lookUp(form.elements.key.value.trim());
};
byId("caller-button").onclick = () => openCaller("");
