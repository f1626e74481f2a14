// Which routes and backends are the slowest and the busiest, and the cells that show their load.
import { attribute, text } from "./dom.js";
import { count, latency } from "./format.js";
import { visible } from "./lists.js";

const slowestRows = 3;
const busiestRows = 4;
const minFullBar = 100; // ms; the latency that fills a bar, unless a row is slower
const scoresByList = new Map(); // by the ID of a list, and then by the name of an item

/**
 * Returns the score by which to sort a row: the old one, unless the new one differs by a factor of 1.5 or more.
 * Otherwise, rows with similar scores would swap places every second, and move their buttons away from the pointer.
 */
function withHysteresis(oldScore, newScore) {
  const isClose = newScore > oldScore / 1.5 && newScore < oldScore * 1.5;
  return isClose ? oldScore : newScore;
}

const meanLatency = (item) => item.mean_ms ?? 0;

// Scores how busy an item is. `recent` covers 5 seconds for a busy item, but up to a minute for a quiet one, so both
// can have a similar count. Adding 5 seconds' worth of the current rate tells them apart.
const busyness = (item) => (item.recent?.requests ?? 0) + 5 * item.rps;

/**
 * Returns the items to show, as `visible` in lists.js does, but always includes the slowest and the busiest items.
 * Items with a problem come first, and then the slowest. name(item) identifies an item across calls.
 *
 * It returns copies of the items with a `slowness` from 0 to 1, which is the length of their bar.
 */
export function visibleByLoad(id, items, { name, searchTexts, rank }) {
  const scores = new Map();
  for (const item of items) {
    const old = scoresByList.get(id)?.get(name(item));
    scores.set(name(item), {
      slow: withHysteresis(old?.slow, meanLatency(item)),
      busy: withHysteresis(old?.busy, busyness(item)),
    });
  }
  scoresByList.set(id, scores);

  const scoreOf = (item) => scores.get(name(item));
  const slowestFirst = items.toSorted((a, b) => scoreOf(b).slow - scoreOf(a).slow);
  const busiestFirst = items.toSorted((a, b) => scoreOf(b).busy - scoreOf(a).busy);
  const leaders = [...slowestFirst.slice(0, slowestRows), ...busiestFirst.slice(0, busiestRows)];
  const notable = new Set(leaders.filter((item) => item.recent));

  const shown = visible(id, slowestFirst, { searchTexts, rank, isNotable: (item) => notable.has(item) });
  const fullBar = Math.max(minFullBar, ...shown.map(meanLatency));
  return shown.map((item) => ({ ...item, slowness: meanLatency(item) / fullBar }));
}

/**
 * Updates the request rate and the mean latency in a row. Both stay empty if item.rps is null, which marks a row that
 * only lists limits.
 */
export function updateLoad(row, item) {
  text(row.rps, describeRate(item));
  text(row.mean, describeLatency(item));
  attribute(row.mean, "class", `number mean ${latencyClass(item)}`);
  row.mean.style.setProperty("--bar", `${100 * (item.slowness ?? 0)}%`);
}

function describeRate(item) {
  if (item.rps === null) return "";
  if (item.rps === 0 && item.recent) return "< 1";
  return count(item.rps ?? 0);
}

function describeLatency(item) {
  if (item.rps === null) return "";
  return item.recent ? latency(meanLatency(item)) : "–";
}

function latencyClass(item) {
  if (!item.recent) return "none";
  return item.slowness > 0.5 ? "slowest" : "";
}
