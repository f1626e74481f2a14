// Draws a caller's days as bars: the usage above the axis, and refunds below it. A day without either is a gap.
import { scaleFor } from "./chart.js";
import { formatDayOfYear, formatMonth } from "./days.js";
import { svg } from "./dom.js";

// The layout in pixels.
const bars = { top: 8, bottom: 140 };
const datesY = 160;
const axisWidth = 40;
const dateWidth = 64; // the room for one label
const labelHeight = 14;
const maxBarWidth = 36;

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** Returns the horizontal axis of a chart with this many days. */
function dayAxis(root, length) {
  const right = Math.max(root.clientWidth, 2 * axisWidth);
  const step = (right - axisWidth) / length;
  return { right, step, center: (index) => axisWidth + (index + 0.5) * step };
}

/** Returns the index of the day that is nearest to a pointer event. */
export function indexAt(root, days, event) {
  const x = event.clientX - root.getBoundingClientRect().left - axisWidth;
  const index = Math.floor(x / dayAxis(root, days.length).step);
  return Math.min(Math.max(index, 0), days.length - 1);
}

/** Draws the days, each {day, used, refunded}, into an SVG element. `refunded` is 0 or more. */
export function drawDays(root, days) {
  const axis = dayAxis(root, days.length);
  const mostRefunded = Math.max(...days.map((day) => day.refunded));
  const top = scaleFor([2, ...days.map((day) => day.used)]);
  const pixelsPerUnit = (bars.bottom - bars.top) / (top + mostRefunded);
  const zeroY = bars.top + top * pixelsPerUnit;

  // Large refunds leave no room for the labels above the axis, and small ones none for their own. Halves are omitted.
  const hasRoom = (value) => Number.isInteger(value) && Math.abs(value) * pixelsPerUnit >= labelHeight;
  const grid = [0, ...[top, top / 2, -mostRefunded].filter(hasRoom)].map((value) => {
    const y = zeroY - value * pixelsPerUnit;
    return svg("g", { class: "grid" },
      svg("line", { x1: axisWidth, x2: axis.right, y1: y, y2: y }),
      svg("text", { x: axisWidth - 6, y: y + 4 }, compact.format(value)),
    );
  });

  // Narrow bars touch, because a space between them would look like a day without usage.
  const width = axis.step < 4 ? axis.step : Math.min(0.8 * axis.step, maxBarWidth);
  const heightOf = (value) => Math.max(value * pixelsPerUnit, 1.5); // a quiet day differs from an empty one
  const rects = days.flatMap(({ day, used, refunded }, index) => {
    const bar = (series, y, height) =>
      svg("rect", { "data-series": series, "data-day": day, x: axis.center(index) - width / 2, y, width, height });
    return [
      used > 0 ? bar("used", zeroY - heightOf(used), heightOf(used)) : "",
      refunded > 0 ? bar("refunded", zeroY, heightOf(refunded)) : "",
    ];
  });

  const height = bars.bottom - bars.top;
  const selection = svg("rect", { class: "selection", y: bars.top, height });
  root.classList.toggle("dense", axis.step >= 1 && axis.step < 4);
  root.replaceChildren(selection, ...grid, ...rects, ...drawDates(days, axis));
}

/** Highlights the day at an index in a chart that drawDays has drawn. With null, it highlights none. */
export function highlightDay(root, days, index) {
  const axis = dayAxis(root, days.length);
  const width = index === null ? 0 : Math.max(axis.step, 3);
  root.firstElementChild.setAttribute("x", axis.center(index ?? 0) - width / 2);
  root.firstElementChild.setAttribute("width", width);
}

/** Labels as many days as fit, at even distances. In a long range, only the first days of months get a label. */
function drawDates(days, axis) {
  const isLong = days.length > 100;
  const candidates = [...days.keys()].filter((index) => !isLong || days[index].day.endsWith("-01"));
  const every = Math.ceil(dateWidth / (axis.step * (isLong ? 30 : 1)));
  const format = isLong ? formatMonth : formatDayOfYear;

  return candidates
    .filter((index, i) => i % every === 0 && axis.center(index) <= axis.right - dateWidth / 4)
    .map((index) => svg("text", { x: axis.center(index), y: datesY }, format(days[index].day)));
}
