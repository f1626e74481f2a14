// Formats numbers and times. A value that is null has not arrived yet, and is shown as a dash.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** Formats a count. */
export const count = (n) => (n === null ? "–" : whole.format(n));

/**
 * Formats a measured value. Values of 100 or more become whole numbers, and smaller ones keep three significant digits.
 */
export function measure(n) {
  if (n === null) return "–";
  return n >= 100 ? whole.format(n) : threeDigits.format(n);
}

/** Formats a latency that is given in milliseconds, with a fitting unit. */
export function latency(ms) {
  if (ms >= 10000) return `${(ms / 1000).toFixed(0)} s`;
  if (ms >= 1000) return `${(ms / 1000).toFixed(2)} s`;
  if (ms >= 10) return `${ms.toFixed(0)} ms`;
  if (ms < 0.1) return "< 0.1 ms";
  return `${ms.toFixed(1)} ms`;
}

/** Formats a ratio from 0 to 1 as a percentage. */
export const percent = (ratio) => `${whole.format(ratio * 100)} %`;

const minute = 60;
const hour = 60 * minute;
const day = 24 * hour;

/** Formats a duration in its two largest units, such as "3 h 20 min". */
export function duration(seconds) {
  if (seconds === null) return "–";

  const s = Math.max(0, Math.round(seconds));
  if (s < minute) return `${s} s`;
  if (s < hour) return `${Math.floor(s / minute)} min ${s % minute} s`;
  if (s < day) return `${Math.floor(s / hour)} h ${Math.floor((s % hour) / minute)} min`;
  return `${Math.floor(s / day)} d ${Math.floor((s % day) / hour)} h`;
}

/** Returns the seconds between two timestamps from a JSON response. */
export const between = (from, to) => (Date.parse(to) - Date.parse(from)) / 1000;

/** Formats the local time of day. */
export const clock = (at) => new Date(at).toLocaleTimeString("en-GB");

/** Says how long ago something happened. */
export function ago(at, now) {
  const seconds = between(at, now);
  return seconds < 2 ? "just now" : `${duration(seconds)} ago`;
}

/** Formats a count with its noun, such as "2 nodes". */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

/** Formats the local date, such as 2030-01-31. */
export const date = (at) => new Date(at).toLocaleDateString("en-CA");

/** Formats the local date and time, such as "31 Jan 2030, 14:05". */
export const dateTime = (at) => new Date(at).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });

/** Says when an override or a block ends. An override of a lifetime quota needs no end. */
export const describeUntil = (until) => (until ? `until ${dateTime(until)}` : "without an end");

/** Says when an override or a block ends, and who has set it. */
export const describeEnd = ({ until, by }) => `${describeUntil(until)}, by ${by}`;

/** Joins the first ten names, and counts the others. */
export function shortList(names) {
  const first = names.slice(0, 10).join(", ");
  return names.length > 10 ? `${first} and ${count(names.length - 10)} more` : first;
}
