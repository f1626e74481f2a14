// The table of nodes.
import { attribute, badge, byId, cell, drawSparkline, el, rowHeader, sparkline, syncChildren, text } from "./dom.js";
import { ago, count, duration, latency } from "./format.js";

/** Reports whether a node comes from state.lost_nodes, the nodes that have failed. Only they have the field `since`. */
const isLost = (node) => Boolean(node.since);

export function showNodes(state) {
  syncChildren(byId("nodes"), [...state.lost_nodes, ...state.members], {
    key: (node) => `${node.name} ${node.since}`,
    create: (node) => (isLost(node) ? createLostRow(node) : createRow(node)),
    update: (row, node) => {
      if (isLost(node)) text(row.since, `stopped answering ${ago(node.since, state.now)}`);
      else updateRow(row, node, state);
    },
  });
}

function createLostRow(node) {
  const since = el("td", { role: "cell", colspan: 7 });
  const element = el("tr", { role: "row", class: "down", "data-name": node.name },
    el("th", { scope: "row", role: "rowheader" }, el("b", {}, node.name), el("small", {}, node.address)),
    cell("State", "", el("span", { class: "badge error" }, "✕ lost")),
    since,
  );
  return { element, since };
}

function createRow(member) {
  const parts = {
    name: el("b"),
    self: el("span", { class: "self" }),
    address: el("small"),
    state: el("span"),
    health: el("small"),
    config: el("code"),
    drift: el("span"),
    rps: el("span"),
    rpsLine: sparkline(),
    p99: el("span"),
    p99Line: sparkline(),
    redis: cell("Redis", "number"),
    clientErrors: cell("4xx/s", "number"),
    serverErrors: cell("5xx/s", "number"),
    uptime: cell("Up", "number"),
  };

  const element = el("tr", { role: "row", "data-name": member.name },
    rowHeader("Node", parts.name, " ", parts.self, " ", parts.address),
    cell("State", "", parts.state, parts.health),
    cell("Configuration", "config", parts.config, parts.drift),
    cell("Requests/s", "number lined", parts.rpsLine, parts.rps),
    cell("p99", "number lined", parts.p99Line, parts.p99),
    parts.redis,
    parts.clientErrors,
    parts.serverErrors,
    parts.uptime,
  );
  return { element, ...parts };
}

function updateRow(row, member, state) {
  text(row.name, member.name);
  text(row.self, member.name === state.self ? "this node" : "");
  text(row.address, [member.address, member.version].filter(Boolean).join(" · "));

  badge(row.state, stateBadge(member, state.redis));
  text(row.health, member.health_score > 0 ? "slow gossip" : "");

  text(row.config, member.config.hash.slice(0, 8));
  updateDrift(row.drift, member);

  text(row.rps, count(member.rps));
  drawSparkline(row.rpsLine, member.history.rps ?? []);
  text(row.p99, member.p99_ms ? latency(member.p99_ms) : "–");
  drawSparkline(row.p99Line, member.history.p99_ms ?? []);
  text(row.redis, member.redis_ms ? latency(member.redis_ms) : "–");
  attribute(row.redis, "class", member.redis_slow ? "number error" : "number");

  text(row.clientErrors, count(member.responses_4xx));
  text(row.serverErrors, count(member.errors_5xx));
  attribute(row.serverErrors, "class", member.errors_5xx > 0 ? "number error" : "number");
  text(row.uptime, duration(member.uptime_s));
}

function stateBadge(member, redis) {
  if (member.uptime_s === null) return { severity: "error", symbol: "✕", label: "no status" };
  if (member.draining) return { severity: "warn", symbol: "◐", label: "draining" };
  if (redis.configured && member.mode === "local") return { severity: "warn", symbol: "▲", label: "without Redis" };
  if (member.redis_slow) return { severity: "warn", symbol: "▲", label: "slow Redis" };
  return { severity: "ok", symbol: "●", label: "healthy" };
}

function updateDrift(element, member) {
  if (member.config.result === "rejected") {
    badge(element, { severity: "error", symbol: "▲", label: "reload failed" });
  } else if (member.drifted) {
    badge(element, { severity: "error", symbol: "≠", label: "drift" });
  } else {
    attribute(element, "class", null);
    text(element, "");
  }
}
