// The table of members.
import { attribute, badge, cell, draw, each, el, sparkline, text } from "./dom.js";
import { count, duration, measure } from "./format.js";

export function members(state) {
  each(document.getElementById("members"), state.members, (m) => m.name, row, (tr, m) => fill(tr.parts, m, state));
}

function row(m) {
  const parts = {
    name: el("b", {}), self: el("span", { class: "self" }), address: el("small"),
    state: el("span"), health: el("small"),
    config: el("code"), version: el("small"), drift: el("span"),
    rps: el("span"), rpsLine: sparkline(), p99: el("span"), p99Line: sparkline(),
    limited: cell("429/s", "number"), failed: cell("5xx/s", "number"), up: cell("Up", "number"),
  };
  const name = el("th", { scope: "row", role: "rowheader", "data-label": "Node" });
  name.append(parts.name, " ", parts.self, parts.address);
  const of = (label, className, ...children) => {
    const td = cell(label, className);
    td.append(...children);
    return td;
  };
  const tr = el("tr", { role: "row", "data-name": m.name }, name,
    of("State", "", parts.state, parts.health),
    of("Configuration", "config", parts.config, " ", parts.version, parts.drift),
    of("Requests/s", "number lined", parts.rpsLine, parts.rps),
    of("p99 ms", "number lined", parts.p99Line, parts.p99),
    parts.limited, parts.failed, parts.up);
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
  text(parts.version, m.config.version === null ? "" : `v${m.config.version}`);
  drift(parts.drift, m);
  text(parts.rps, count(m.rps));
  draw(parts.rpsLine, m.history.rps ?? []);
  text(parts.p99, measure(m.p99_ms));
  draw(parts.p99Line, m.history.p99_ms ?? []);
  text(parts.limited, count(m.responses_429));
  text(parts.failed, count(m.errors_5xx));
  attribute(parts.failed, "class", m.errors_5xx > 0 ? "number error" : "number");
  text(parts.up, duration(m.uptime_s));
}

function mode(node, m, state) {
  if (m.uptime_s === null) badge(node, "error", "✕", "no status");
  else if (m.draining) badge(node, "warn", "◐", "draining");
  else if (m.mode === "local" && state.redis.configured) badge(node, "warn", "▲", m.redis_failure ? `without Redis: ${m.redis_failure}` : "without Redis");
  else badge(node, "ok", "●", m.mode === "local" ? "local limits" : "with Redis");
}

function drift(node, m) {
  if (m.drifted) badge(node, "error", "≠", "drift");
  else if (m.config.result === "rejected") badge(node, "warn", "▲", "reload failed");
  else {
    attribute(node, "class", null);
    text(node, "");
  }
}
