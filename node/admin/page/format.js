// Formats numbers and times. A null value has not arrived yet.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const fine = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** A count. */
export const count = (n) => (n === null ? "–" : whole.format(n));

/** A measured value with three digits. */
export const measure = (n) => (n === null ? "–" : n >= 100 ? whole.format(n) : fine.format(n));

/** A latency in milliseconds, with its unit. */
export const latency = (ms) => (ms >= 1000 ? `${(ms / 1000).toFixed(ms < 10000 ? 2 : 0)} s` : ms < 0.1 ? "< 0.1 ms" : `${ms.toFixed(ms < 10 ? 1 : 0)} ms`);

/** A ratio from 0 to 1. */
export const percent = (ratio) => `${whole.format(ratio * 100)} %`;

/** A duration in its two largest units. */
export function duration(seconds) {
  if (seconds === null) return "–";
  const s = Math.max(0, Math.round(seconds));
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

/** The seconds between two times as written in JSON. */
export const between = (from, to) => (Date.parse(to) - Date.parse(from)) / 1000;

/** The local time of day. */
export const clock = (at) => new Date(at).toLocaleTimeString("en-GB");

/** How long ago something has happened. */
export const ago = (at, now) => (between(at, now) < 2 ? "just now" : `${duration(between(at, now))} ago`);

/** A count with its noun. */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

/** What a limit allows, with separators in large numbers. */
export const allowance = (limit) => limit.about.replace(/(?<=^| )\d{4,}\b/g, (digits) => count(Number(digits)));
