// The history in a caller's dialog: the days of a quota as a chart, and a table by route and split.
//
// One request reads all rows of a range, and the page sums them, so the chart and the table always agree. A year can
// have tens of thousands of rows, so they are read again only if the user asks for that, or after a refund.
import { attempt, call, mayRead } from "./api.js";
import { current } from "./current.js";
import { addDays, dayAt, daysBetween, formatDay, startOf } from "./days.js";
import { attribute, byId, el, notice, text } from "./dom.js";
import { clock, count, dateTime, percent, plural } from "./format.js";
import { drawDays, highlightDay, indexAt } from "./history-chart.js";
import { kindInWords, periodLabels, titleOf } from "./limits.js";

const firstRows = 10;
const rowsPerClick = 100;
const otherSplit = "(other)"; // history.Other
const longestPeriod = { week: 7, month: 31 }; // days

// The caller's dialog replaces its content after each action. This section moves from one content to the next.
const section = byId("history");
const part = (name) => section.querySelector(`#history-${name}`);
const chart = part("chart");

let buckets = []; // the caller's buckets that have a history
let loaded = null; // the response, with the `days` of the chart; null while there is none
let selectedIndex = null; // of the day to which the table is restricted, if any
let shownRows = firstRows;
let isOutdated = false; // the operator has refunded something since the rows were read
let latestRequest = 0; // the number of the request whose response is to be shown

const bucketID = ({ limit, key }) => JSON.stringify([limit, key]);
const selectedBucket = () => buckets.find((bucket) => bucketID(bucket) === part("quota").value);
const sumOf = (rows) => rows.reduce((sum, row) => sum + row.used, 0);
const isRefund = (row) => Boolean(row.day) && !row.route;

/** Discards the history, so that the next caller's dialog reads its own. */
export function clearHistory() {
  latestRequest++;
  buckets = [];
  loaded = null;
}

/** Makes the next call of createHistory read the rows again. */
export function invalidateHistory() {
  isOutdated = true;
}

/** Returns the elements with the history of a caller's buckets. There are none if no quota keeps a history. */
export function createHistory(callerBuckets) {
  const before = selectedBucket();
  const withHistory = callerBuckets.filter(({ config }) => config.history_days && !config.isAnonymous);
  buckets = [...Map.groupBy(withHistory, bucketID).values()].map(([first]) => first);
  if (buckets.length === 0) return [];
  if (!mayRead(current.me, "operator")) {
    return [el("h3", {}, "History"), el("p", { class: "hint" }, "The history needs the role operator.")];
  }

  const same = before && buckets.find((bucket) => bucketID(bucket) === bucketID(before));
  setOptions(part("quota"), buckets.map((bucket) => [bucketID(bucket), titleOf(bucket.config)]));
  part("quota").value = bucketID(same ?? buckets[0]);
  part("quota").hidden = buckets.length < 2;

  if (!same) openQuota();
  else if (isOutdated) load();
  return [section];
}

function setOptions(select, options) {
  select.replaceChildren(...options.map(([value, label]) => el("option", { value }, label)));
}

/** Offers the ranges and the groups of the selected quota, and loads its first range. */
function openQuota() {
  const { config } = selectedBucket();
  const groups = [["route", "By route"], ["day", "By day"]];
  if (config.split_by) {
    const split = kindInWords(config.split_by);
    groups.unshift(["route,split", `By route and ${split}`], ["split", `By ${split}`]);
  }

  setOptions(part("range"), rangesOf(config));
  setOptions(part("group"), groups);
  load();
}

/** Returns the [value, label] of each range whose days a quota keeps. The first is the default. */
function rangesOf({ per, history_days: keptDays }) {
  const ranges = [];
  if (per in longestPeriod) ranges.push(["current", periodLabels[per].current]);
  if (keptDays >= longestPeriod[per]) ranges.push(["previous", periodLabels[per].previous]);
  for (const days of [30, 90, 365]) {
    if (keptDays >= days) ranges.push([days, `Last ${days} days`]);
  }
  return [...ranges, ["all", "All kept days"]];
}

/** Returns the parameters `from` and `to` for a range. Without them, the node returns the current period. */
function queryOf(range, { per, time_zone: timeZone = "UTC" }) {
  if (range === "current") return {};
  if (range === "all") return { from: "1970-01-02" }; // the node skips the days that have expired

  const today = dayAt(current.state.now, timeZone);
  if (range !== "previous") return { from: addDays(today, 1 - Number(range)) };

  const to = addDays(startOf(per, today), -1);
  return { from: startOf(per, to), to };
}

async function load() {
  const request = ++latestRequest;
  const { limit, key, config } = selectedBucket();
  const urlOf = (query) => `limits/${encodeURIComponent(limit)}/history?${new URLSearchParams({ key, ...query })}`;

  // Hide the old numbers, so that they are not mistaken for the range that was just selected.
  loaded = null;
  isOutdated = false;
  part("result").hidden = true;
  part("notices").replaceChildren(el("p", { class: "hint" }, "Loading…"));
  text(part("about"), `${titleOf(config)}, in ${config.unit}`);

  const { value: history, error } = await attempt(call("GET", urlOf(queryOf(part("range").value, config))));
  if (request !== latestRequest) return;
  if (error) {
    part("notices").replaceChildren(notice("error", `The history is unknown: ${error.message}`));
    return;
  }

  const { from, to } = history;
  part("download").href = urlOf({ from, to, format: "csv" });
  part("download").download = `history-${limit}-${from}-${to}${history.provisional ? "-provisional" : ""}.csv`;
  part("notices").replaceChildren(history.warning ? notice("warn", history.warning) : "");
  text(part("footer"), [
    `days in ${config.time_zone ?? "UTC"}${history.provisional ? ", provisional" : ""}`,
    `counting since ${dateTime(history.counting_since)}`,
    `read at ${clock(Date.now())}`,
  ].join(" · "));

  loaded = { ...history, days: sumDays(history) };
  part("result").hidden = false;
  text(part("note"), describeBars(history.rows));
  drawDays(chart, loaded.days);
  select(null);
}

/** Returns {day, used, refunded} for each day of the range, also for the days without rows. */
function sumDays({ from, to, rows }) {
  const rowsByDay = Map.groupBy(rows, (row) => row.day);
  return daysBetween(from, to).map((day) => {
    const own = rowsByDay.get(day) ?? [];
    return { day, used: sumOf(own.filter((row) => !isRefund(row))), refunded: 0 - sumOf(own.filter(isRefund)) };
  });
}

function describeBars(rows) {
  if (rows.length === 0) return "Nothing was used on these days.";

  const sentences = [];
  const withoutDay = sumOf(rows.filter((row) => !row.day));
  if (rows.some((row) => row.day)) sentences.push("Select a day to see only its rows.");
  if (rows.some(isRefund)) sentences.push("Bars below the axis are refunds.");
  if (withoutDay !== 0) sentences.push(`The total includes ${count(withoutDay)} without a day, which the chart omits.`);
  return sentences.join(" ");
}

/** Restricts the table to the day at an index. With null, it shows all days. */
function select(index) {
  selectedIndex = index;
  shownRows = firstRows;

  // For a screen reader, the chart is a slider over the days.
  const last = loaded.days.length - 1;
  attribute(chart, "aria-valuemax", last);
  attribute(chart, "aria-valuenow", index ?? last);
  attribute(chart, "aria-valuetext", describeDay(index).join(": "));

  part("all-days").hidden = index === null;
  showDay(index);
  showTable();
}

/** Returns the date and the usage of the day at an index, or of the whole range for null. */
function describeDay(index) {
  if (index === null) return [`${formatDay(loaded.from)} to ${formatDay(loaded.to)}`, count(sumOf(loaded.rows))];

  const { day, used, refunded } = loaded.days[index];
  return [formatDay(day), refunded ? `${count(used)} used, ${count(refunded)} refunded` : count(used)];
}

function showDay(index) {
  const [date, amount] = describeDay(index);
  text(part("date"), date);
  text(part("amount"), amount);
  highlightDay(chart, loaded.days, index);
}

/**
 * Sums rows by some of their fields, and returns the `sums`, each {row, used} with one row of its group. Refunds and
 * the usage without a day belong to no route or split, so they are returned apart as `remarks`, each [label, used].
 */
function sumBy(rows, fields) {
  const isByDay = fields.includes("day");
  const remarkOf = (row) => {
    if (!row.day) return "Earlier usage, without a day";
    return isRefund(row) && !isByDay ? "Refunded by an operator" : "";
  };

  const { true: remarks = [], false: others = [] } = Object.groupBy(rows, (row) => Boolean(remarkOf(row)));
  const groups = Map.groupBy(others, (row) => fields.map((field) => row[field]).join("\t")); // no value has a tab
  const sums = [...groups.values()].map((group) => ({ row: group[0], used: sumOf(group) }));
  sums.sort(isByDay ? (a, b) => b.row.day.localeCompare(a.row.day) : (a, b) => b.used - a.used);

  return { sums, remarks: [...Map.groupBy(remarks, remarkOf)].map(([label, group]) => [label, sumOf(group)]) };
}

function showTable() {
  const day = loaded.days[selectedIndex]?.day;
  const rows = day ? loaded.rows.filter((row) => row.day === day) : loaded.rows;
  const fields = part("group").value.split(",");
  const { sums, remarks } = sumBy(rows, fields);

  const titles = { day: "Day", route: "Route", split: kindInWords(selectedBucket().config.split_by ?? "") };
  const heading = (title, className = "") => el("th", { scope: "col", class: className }, title);
  part("head").replaceChildren(
    ...fields.map((field) => heading(titles[field])),
    heading("Share", "number share"),
    heading("Used", "number"),
  );

  const number = (value, className = "") => el("td", { class: `number ${className}` }, value);
  const charged = sumOf(sums.filter((sum) => sum.used > 0));
  part("rows").replaceChildren(...sums.slice(0, shownRows).map(({ row, used }) => el("tr", {},
    ...fields.map((field) => el("th", { scope: "row" }, showValue(row, field))),
    number(used > 0 ? formatShare(used / charged) : "", "share"),
    number(count(used)),
  )));

  // With the rows that are not shown, the column adds up to the total.
  const rest = sums.slice(shownRows);
  if (rest.length > 0) remarks.unshift([plural(rest.length, "more row"), sumOf(rest)]);
  remarks.push([day ? `Total of ${formatDay(day)}` : "Total", sumOf(rows)]);
  part("sums").replaceChildren(...remarks.map(([label, used]) => el("tr", {},
    el("th", { scope: "row", colspan: fields.length }, label),
    number("", "share"),
    number(count(used)),
  )));

  part("table").hidden = loaded.rows.length === 0;
  part("more").hidden = rest.length === 0;
  text(part("more"), rest.length > rowsPerClick ? `Show ${rowsPerClick} more` : "Show all");
}

const formatShare = (ratio) => (ratio < 0.01 ? "< 1 %" : percent(ratio));

/** Returns the content of a cell. What the page adds looks different from the values, which clients can choose. */
function showValue(row, field) {
  if (field === "day") return formatDay(row.day);
  if (field === "split" && row.split === otherSplit) return el("i", {}, "other values, beyond 200 a day");
  return row[field] ? el("bdi", {}, row[field]) : el("i", {}, "none");
}

chart.onpointermove = (event) => showDay(indexAt(chart, loaded.days, event));
chart.onpointerleave = () => loaded && showDay(selectedIndex);
chart.onclick = (event) => {
  const index = indexAt(chart, loaded.days, event);
  select(index === selectedIndex ? null : index);
};
chart.onkeydown = (event) => {
  const last = loaded.days.length - 1;
  const steps = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -30, PageUp: 30 };
  const step = { ...steps, Home: -Infinity, End: Infinity }[event.key];
  if (!step) return;

  event.preventDefault();
  const index = selectedIndex === null && event.key !== "Home" ? last : selectedIndex + step;
  select(Math.min(Math.max(index, 0), last));
};
new ResizeObserver(() => {
  if (!loaded) return;
  drawDays(chart, loaded.days);
  showDay(selectedIndex);
}).observe(chart.parentElement);

part("quota").onchange = openQuota;
part("range").onchange = load;
part("refresh").onclick = load;
part("group").onchange = () => select(selectedIndex);
part("all-days").onclick = () => {
  select(null);
  chart.focus(); // the button is hidden now
};
part("more").onclick = () => {
  shownRows += rowsPerClick;
  showTable();
  if (part("more").hidden) part("download").focus();
};
