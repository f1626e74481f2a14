// The chart of the whole cluster: stacked bars for the responses, a line for the p99, and marks for the events. The
// numbers above it are its legend. They show the newest point, or the one that the pointer or the arrow keys select.
import { current } from "./current.js";
import { attribute, byId, svg, text } from "./dom.js";
import { clock, latency, measure } from "./format.js";

/** The fields of a point that are stacked, from the bottom up. Failures come first, where they are easy to compare. */
const series = ["failed", "rate_limited", "other_4xx", "served"];

// The layout in pixels. From the top, there are the lanes for the labels of marks, the bars, the p99 and the times.
const laneHeight = 22;
const lanes = 3;
const bars = { top: 52, bottom: 216 };
const line = { top: 244, bottom: 280 };
const timesY = 298;
const axisWidth = 48;
const letterWidth = 6.4; // an estimate for the labels of marks

const minute = 60_000; // ms
const minMinutes = 2;
const sameMarkTime = 5000; // ms; nodes notice the same incident at slightly different times

const root = byId("chart");
let selectedAt; // the time of the selected point, if there is one

export function showChart({ chart, events, now }) {
  byId("traffic").hidden = false;

  const { points } = chart;
  const axis = timeAxis(chart, now);
  const selected = points.find((point) => point.at === selectedAt);

  showLegend(selected ?? points.at(-1));
  text(byId("chart-time"), selected ? `at ${clock(selected.at)}` : `last ${axis.minutes} minutes`);
  text(byId("chart-note"), describeGaps(points));

  byId("chart-drawing").replaceChildren(
    selected ? drawSelection(selected, axis) : "",
    ...drawNoData(points, axis),
    ...drawBars(points, axis),
    ...drawP99(points, axis),
    ...drawTimes(axis),
    ...drawMarks(events, axis),
  );
}

/**
 * Returns the horizontal axis. It ends with the current step, so the bars move only once in each step. It is shorter
 * for a cluster that has just started.
 */
function timeAxis(chart, now) {
  const step = chart.step_s * 1000;
  const age = Date.parse(now) - Date.parse(chart.points[0]?.at ?? now);
  const minutes = Math.min(Math.max(Math.ceil(age / minute), minMinutes), chart.length_s / 60);
  const length = minutes * minute + step; // the newest point can be a step behind
  const end = (Math.floor(Date.parse(now) / step) + 1) * step;
  const right = Math.max(root.clientWidth, 2 * axisWidth);
  const pixelsPerMS = (right - axisWidth) / length;

  return {
    minutes,
    start: end - length,
    end,
    step,
    right,
    stepWidth: step * pixelsPerMS,
    x: (at) => right - (end - new Date(at)) * pixelsPerMS,
  };
}

const total = (point) => series.reduce((sum, name) => sum + point[name], 0);

function showLegend(point) {
  for (const name of series) {
    const stat = byId(`stat-${name}`);
    const rate = point ? Math.round(point[name] * 10) / 10 : null;
    text(stat, `${point?.incomplete ? "≥ " : ""}${measure(rate)}`);
    attribute(stat, "class", rate ? null : "zero");
  }
  text(byId("stat-p99"), point?.worst_p99_ms ? latency(point.worst_p99_ms) : "–");
}

function describeGaps(points) {
  if (points.some((point) => point.incomplete)) return "Faded bars may lack the requests of some nodes.";
  return points.some(total) ? "" : "Send a request through the gateway, and it appears here.";
}

/** Returns the top of a scale for the values: a round number whose half is round too. */
export function scaleFor(values) {
  const highest = Math.max(...values, 1);
  const power = 10 ** Math.floor(Math.log10(highest));
  return power * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= highest);
}

function gridLine(y, label, axis) {
  return svg("g", { class: "grid" },
    svg("line", { x1: axisWidth, x2: axis.right, y1: y, y2: y }),
    svg("text", { x: axisWidth - 8, y: y + 4 }, label),
  );
}

function drawSelection(point, axis) {
  const height = line.bottom - bars.top;
  return svg("rect", { class: "selection", x: axis.x(point.at), y: bars.top, width: axis.stepWidth, height });
}

/** Hatches the times without a point or with an incomplete one, so that they do not look like quiet times. */
function drawNoData(points, axis) {
  const height = bars.bottom - bars.top;
  const hatch = (x, width) => svg("rect", { fill: "url(#hatching)", x, y: bars.top, width, height });

  const areas = [];
  let from = axis.start + axis.step;
  for (const point of points) {
    const x = axis.x(from);
    const width = axis.x(point.at) - x;
    if (point.incomplete) areas.push(hatch(axis.x(point.at), axis.stepWidth));
    if (width > 0) areas.push(hatch(x, width));
    if (width > 80) areas.push(svg("text", { x: x + width / 2, y: bars.top + height / 4 }, "no data"));
    from = Date.parse(point.at) + axis.step;
  }
  return areas;
}

function drawBars(points, axis) {
  const top = scaleFor(points.map(total));
  const heightOf = (rate) => (rate / top) * (bars.bottom - bars.top);
  const label = (rate) => (rate >= 1000 ? `${rate / 1000}k/s` : `${rate}/s`);
  const grid = [0, top / 2, top].map((rate) => gridLine(bars.bottom - heightOf(rate), label(rate), axis));

  const stacks = points.map((point) => {
    const stack = svg("g", { class: point.incomplete ? "incomplete" : "" });
    const x = axis.x(point.at) + 0.1 * axis.stepWidth;
    let y = bars.bottom;
    for (const name of series.filter((name) => point[name] > 0)) {
      const height = Math.max(heightOf(point[name]), 1.5); // a few failures among many requests stay visible
      y -= height;
      stack.append(svg("rect", { "data-series": name, x, y, width: 0.8 * axis.stepWidth, height }));
    }
    return stack;
  });
  return [...grid, ...stacks];
}

/** Draws the p99 as a line, which is interrupted where there were no requests. */
function drawP99(points, axis) {
  const measured = points.filter((point) => point.worst_p99_ms);
  const top = scaleFor(measured.map((point) => point.worst_p99_ms));

  const commands = measured.map((point, i) => {
    const x = axis.x(point.at) + axis.stepWidth / 2;
    const y = line.bottom - (point.worst_p99_ms / top) * (line.bottom - line.top);
    const continues = i > 0 && Date.parse(point.at) - Date.parse(measured[i - 1].at) === axis.step;
    return continues ? `L${x},${y}` : `M${x},${y}h0`; // h0 draws a dot if nothing follows
  });

  return [
    gridLine(line.top, top >= 1000 ? `${top / 1000} s` : `${top} ms`, axis),
    gridLine(line.bottom, "p99", axis),
    svg("path", { "data-series": "p99", d: commands.join("") }),
  ];
}

function drawTimes(axis) {
  const labels = [];
  for (let at = Math.ceil(axis.start / minute) * minute; at < axis.end; at += minute) {
    labels.push(svg("text", { x: axis.x(at), y: timesY }, clock(at).slice(0, 5)));
  }
  return labels;
}

/** Returns the marks for the events in the chart, newest first. Equal events at about the same time share a mark. */
function findMarks(events, axis) {
  const marks = [];
  for (const event of events.toReversed()) {
    const at = Date.parse(event.at);
    if (at < axis.start) continue;

    const same = marks.find((mark) => mark.label === event.mark && at - mark.at <= sameMarkTime);
    const detail = `${clock(at)} ${event.subject}: ${event.text}`;
    if (same) same.details.push(detail);
    else marks.unshift({ at, label: event.mark, severity: event.severity, details: [detail] });
  }
  return marks;
}

/**
 * Draws each mark as a flag, in the first lane that has room for its label. Errors are placed first. If there is no
 * room, the mark is only a line, and the list of events explains it.
 */
function drawMarks(events, axis) {
  const isError = (mark) => Number(mark.severity === "error");
  const poles = [];
  const flags = [];
  const taken = Array.from({ length: lanes }, () => []); // the left and right edges of the labels in each lane

  for (const mark of findMarks(events, axis).sort((a, b) => isError(b) - isError(a))) {
    const x = axis.x(mark.at);
    const width = mark.label.length * letterWidth + 12;
    const left = Math.min(x, axis.right - width); // if it fits, above the time after the event
    const right = left + width;
    const lane = taken.findIndex((labels) => labels.every((other) => other.left > right || other.right < left));
    const y = lane < 0 ? bars.top : lane * laneHeight;

    poles.push(svg("line", { class: `mark ${mark.severity}`, x1: x, x2: x, y1: y + 4, y2: line.bottom }));
    if (lane < 0) continue;

    taken[lane].push({ left, right });
    flags.push(svg("g", { class: `mark ${mark.severity}` },
      svg("title", {}, mark.details.join("\n")),
      svg("rect", { x: left, y, width, height: laneHeight - 3, rx: 4 }),
      svg("text", { x: left + width / 2, y: y + 13.5 }, mark.label),
    ));
  }
  return [...poles, ...flags];
}

function select(point) {
  if (point?.at === selectedAt) return;
  selectedAt = point?.at;
  showChart(current.state);
}

root.onpointermove = (event) => {
  const { chart, now } = current.state;
  const axis = timeAxis(chart, now);
  const x = event.clientX - root.getBoundingClientRect().left;
  select(chart.points.findLast((point) => axis.x(point.at) <= x));
};
root.onkeydown = (event) => {
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (!direction) return;

  const { points } = current.state.chart;
  const index = points.findIndex((point) => point.at === selectedAt);
  select(index < 0 ? points.at(-1) : points[index + direction]);
};
root.onpointerleave = () => select(null);
root.onblur = () => select(null);
