// Which routes and backends are the slowest and the busiest, and the cells that show their load.
import { attribute, text } from "./dom.js";
import { count, latency } from "./format.js";
import { visible } from "./lists.js";

const slowestRows = 3;
const busiestRows = 4;
const scores = new Map(); // by the ID of a list, and then by the name of an item

/** A score only follows large changes. Otherwise, rows and their buttons would swap every second. */
const settle = (old, now) => (now > old / 1.5 && now < old * 1.5 ? old : now);

/**
 * Is like visible, but always includes the slowest and the busiest items. Those with a problem come first, and then the
 * slowest. Each item gets a slowness from 0 to 1, for its bar.
 */
export function visibleByLoad(id, items, name, texts, rank) {
  const score = new Map(items.map((item) => {
    const old = scores.get(id)?.get(name(item));
    // Quiet items count their recent requests over a longer time, so these alone do not tell them apart.
    return [name(item), { slow: settle(old?.slow, item.mean_ms ?? 0), busy: settle(old?.busy, (item.recent?.requests ?? 0) + 5 * item.rps) }];
  }));
  scores.set(id, score);
  const by = (key) => items.toSorted((a, b) => score.get(name(b))[key] - score.get(name(a))[key]);
  const slowest = by("slow");
  const notable = new Set([...slowest.slice(0, slowestRows), ...by("busy").slice(0, busiestRows)].filter((item) => item.recent));
  const shown = visible(id, slowest, texts, rank, (item) => notable.has(item));
  const fullBar = Math.max(100, ...shown.map((item) => item.mean_ms ?? 0)); // ms
  return shown.map((item) => ({ ...item, slowness: (item.mean_ms ?? 0) / fullBar }));
}

/** Fills in the cells for the rate and the latency. */
export function fillLoad({ rps, mean }, item) {
  text(rps, item.rps === null ? "" : item.rps === 0 && item.recent ? "< 1" : count(item.rps ?? 0));
  text(mean, item.rps === null ? "" : item.recent ? latency(item.mean_ms ?? 0) : "–");
  attribute(mean, "class", `number mean ${!item.recent ? "none" : item.slowness > 0.5 ? "slowest" : ""}`);
  mean.style.setProperty("--bar", `${100 * (item.slowness ?? 0)}%`);
}
