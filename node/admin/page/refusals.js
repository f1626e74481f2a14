// The latest requests that the nodes have rejected.
import { explain } from "./actions.js";
import { openCaller } from "./caller.js";
import { button, byId, el, syncChildren, text } from "./dom.js";
import { openAction } from "./form.js";
import { ago, count } from "./format.js";
import { countedBy, findLimit } from "./limits.js";
import { visible } from "./lists.js";

const ongoingAge = 5000; // ms; a refusal up to this age counts as ongoing

const key = (r) => JSON.stringify([r.route, r.code, r.cause, r.client_ip, r.user, r.limit_key]);
const searchTexts = (r) => [
  r.status, r.caller, r.reason, r.code, r.route, r.method, r.host + r.path,
  r.user, r.plan, r.client_ip, r.cause, r.setting, r.request_id, r.node,
];

export function showRefusals(state) {
  // Sort by age, newest first, but treat all ages below ongoingAge as equal, and order those rows by their key.
  // Refusals that keep recurring get a new time every second, so their rows would otherwise keep swapping places.
  const rank = (refusal) => Math.max(Date.parse(state.now) - Date.parse(refusal.at), ongoingAge);
  const byKey = state.refusals.toSorted((a, b) => key(a).localeCompare(key(b)));

  syncChildren(byId("refusals"), visible("refusals", byKey, { searchTexts, rank }), {
    key,
    create: createRow,
    update: (row, refusal) => updateRow(row, refusal, state.now),
  });
}

function createRow(refusal) {
  // The node masks a limit key that may be secret, and truncates a long one. Looking up such a key would find an unused
  // bucket instead of the caller's, so offer Explain instead.
  const canLookUp = refusal.limit && refusal.limit_key && !/hidden:|…$/.test(refusal.limit_key);
  const limit = findLimit(refusal.limit);
  const lookUp = () => openCaller(refusal.limit_key, limit && countedBy(limit));

  return layOutRow(refusal, el("b", {}, refusal.caller), canLookUp && button("Look up", { onclick: lookUp }));
}

/** Creates the row of a refusal for a caller's dialog. `sender` is the element that names who has sent the request. */
export function createRefusalRow(refusal, sender, now) {
  const row = layOutRow(refusal, sender);
  updateRow(row, refusal, now);
  return row.element;
}

/** Creates the elements of a row. Without a `lookUpButton`, it offers Explain. */
function layOutRow(refusal, sender, lookUpButton) {
  const status = el("b", { class: refusal.status >= 500 ? "status error" : "status warn" }, String(refusal.status));
  const request = el("small");
  const details = el("small");
  const explainButton = button("Explain");

  const element = el("li", {},
    el("p", {}, sender, `: ${refusal.reason}`),
    lookUpButton || explainButton,
    el("div", {},
      el("p", {}, el("small", {}, status), " ", request),
      details,
      el("details", {},
        el("summary", {}, el("code", {}, refusal.setting ?? refusal.code)),
        el("small", {}, refusal.cause),
      ),
    ),
  );
  return { element, request, details, explainButton };
}

function updateRow(row, refusal, now) {
  const times = refusal.count > 1 ? `at least ${count(refusal.count)} times` : "";
  const plan = refusal.plan ? `plan ${refusal.plan}` : "";
  const otherNames = [refusal.user, refusal.client_ip].filter((name) => name !== refusal.caller);
  text(row.details, [times, ago(refusal.at, now), plan, ...otherNames].filter(Boolean).join(" · "));

  text(row.request, `${refusal.method} ${refusal.host}${refusal.path}`);
  row.request.title = `request ${refusal.request_id} on ${refusal.node}`;

  row.explainButton.onclick = () => openAction(explain, {
    method: refusal.method,
    url: `https://${refusal.host}${refusal.path}`,
    ip: refusal.client_ip,
    claims: claimsOf(refusal),
  });
}

/** Returns the claims, one per line, with which a dry run has the user and the plan of the refused request. */
function claimsOf({ user, plan }) {
  if (!user) return "";
  return plan ? `sub=${user}\nplan=${plan}` : `sub=${user}`;
}
