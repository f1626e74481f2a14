// The latest requests that the nodes have refused.
import { openAction } from "./actions.js";
import { button, byId, each, el, text } from "./dom.js";
import { ago, count } from "./format.js";
import { visible } from "./lists.js";

const texts = (r) => [r.status, r.code, r.route, r.method, r.host + r.path, r.user, r.client_ip, r.cause, r.setting, r.request_id, r.node];
const key = (r) => JSON.stringify([r.route, r.code, r.cause, r.client_ip, r.user, r.limit_key]);

/** Ongoing refusals share one rank. Sorted by time, their rows would swap every second. */
export function refusals(state) {
  const age = (r) => Math.max(Date.parse(state.now) - Date.parse(r.at), 5000);
  const sorted = [...state.refusals].sort((a, b) => key(a).localeCompare(key(b)));
  each(byId("refusals"), visible("refusals", sorted, texts, age), key, row, (li, r) => {
    const { parts } = li;
    const times = r.count > 1 && `at least ${count(r.count)} times`;
    text(parts.at, [times, ago(r.at, state.now), r.user, r.client_ip].filter(Boolean).join(" · "));
    text(parts.request, `${r.method} ${r.path}`);
    parts.request.title = `${r.host}, request ${r.request_id} on ${r.node}`;
    parts.explain.onclick = () => openAction("explain", {
      method: r.method, url: `https://${r.host}${r.path}`, ip: r.client_ip, claims: r.user ? `sub=${r.user}` : "",
    });
  });
}

function row(r) {
  const parts = { at: el("small"), request: el("span"), explain: button("Explain") };
  const canLookUp = r.limit && !/hidden:|…$/.test(r.limit_key ?? ""); // a shortened key would find an empty bucket
  const li = el("li", {},
    el("p", {}, el("b", { class: r.status >= 500 ? "status error" : "status warn" }, String(r.status)), " ", parts.request, parts.at),
    canLookUp ? button("Look up", () => openAction("caller", { limit: r.limit, key: r.limit_key }, true)) : parts.explain,
    el("p", {}, r.cause, el("small", {}, el("code", {}, r.setting ?? ""))));
  li.parts = parts;
  return li;
}
