// The table of nodes.
import { attribute, badge, byId, cell, cellOf, draw, each, el, sparkline, text } from "./dom.js";
import { ago, count, duration, latency } from "./format.js";

export function nodes(state) {
  each(byId("nodes"), [...state.lost_nodes, ...state.members], (m) => `${m.name} ${m.since}`, (m) => (m.since ? lostRow(m) : row(m)),
    (tr, m) => (m.since ? text(tr.lastElementChild, `stopped answering ${ago(m.since, state.now)}`) : fill(tr.parts, m, state)));
}

function lostRow(m) {
  return el("tr", { role: "row", class: "down", "data-name": m.name },
    el("th", { scope: "row", role: "rowheader" }, el("b", {}, m.name), el("small", {}, m.address)),
    cellOf("State", "", el("span", { class: "badge error" }, "✕ lost")), el("td", { role: "cell", colspan: 6 }));
}

function row(m) {
  const parts = {
    name: el("b", {}), self: el("span", { class: "self" }), address: el("small"),
    state: el("span"), health: el("small"),
    config: el("code"), drift: el("span"),
    rps: el("span"), rpsLine: sparkline(), p99: el("span"), p99Line: sparkline(),
    refused: cell("4xx/s", "number"), failed: cell("5xx/s", "number"), up: cell("Up", "number"),
  };
  const name = el("th", { scope: "row", role: "rowheader", "data-label": "Node" });
  name.append(parts.name, " ", parts.self, parts.address);
  const tr = el("tr", { role: "row", "data-name": m.name }, name,
    cellOf("State", "", parts.state, parts.health),
    cellOf("Configuration", "config", parts.config, parts.drift),
    cellOf("Requests/s", "number lined", parts.rpsLine, parts.rps),
    cellOf("p99", "number lined", parts.p99Line, parts.p99),
    parts.refused, parts.failed, parts.up);
  tr.parts = parts;
  return tr;
}

function fill(parts, m, state) {
  text(parts.name, m.name);
  text(parts.self, m.name === state.self ? "this node" : "");
  text(parts.address, [m.address, m.version].filter(Boolean).join(" · "));
  mode(parts.state, m, state);
  text(parts.health, m.health_score > 0 ? "slow gossip" : "");
  text(parts.config, m.config.hash.slice(0, 8));
  drift(parts.drift, m);
  text(parts.rps, count(m.rps));
  draw(parts.rpsLine, m.history.rps ?? []);
  text(parts.p99, m.p99_ms ? latency(m.p99_ms) : "–");
  draw(parts.p99Line, m.history.p99_ms ?? []);
  text(parts.refused, count(m.responses_4xx));
  text(parts.failed, count(m.errors_5xx));
  attribute(parts.failed, "class", m.errors_5xx > 0 ? "number error" : "number");
  text(parts.up, duration(m.uptime_s));
}

function mode(node, m, state) {
  if (m.uptime_s === null) badge(node, "error", "✕", "no status");
  else if (m.draining) badge(node, "warn", "◐", "draining");
  else if (m.mode === "local" && state.redis.configured) badge(node, "warn", "▲", "without Redis");
  else badge(node, "ok", "●", m.mode === "local" ? "local limits" : "with Redis");
}

function drift(node, m) {
  if (m.config.result === "rejected") badge(node, "error", "▲", "reload failed");
  else if (m.drifted) badge(node, "error", "≠", "drift");
  else {
    attribute(node, "class", null);
    text(node, "");
  }
}
