// Calendar days, written as 2030-01-31. They are in a quota's time zone, so the browser's zone must not shift them.

const dayLength = 86_400_000; // ms; Date.parse takes a day as midnight in UTC, which has no daylight saving time

export const addDays = (day, n) => new Date(Date.parse(day) + n * dayLength).toISOString().slice(0, 10);

/** Returns all days from one to another, including both. */
export function daysBetween(from, to) {
  const length = (Date.parse(to) - Date.parse(from)) / dayLength + 1;
  return Array.from({ length }, (_, i) => addDays(from, i));
}

/** Returns the day of a timestamp in an IANA time zone. If the browser does not know the zone, it uses UTC. */
export function dayAt(at, timeZone) {
  try {
    return new Date(at).toLocaleDateString("en-CA", { timeZone });
  } catch {
    return new Date(at).toISOString().slice(0, 10);
  }
}

/** Returns the first day of the "week" or "month" that contains a day. Weeks begin on Monday. */
export function startOf(period, day) {
  if (period === "month") return `${day.slice(0, 8)}01`;
  return addDays(day, -((new Date(day).getUTCDay() + 6) % 7));
}

const formatter = (options) => {
  const format = new Intl.DateTimeFormat("en-GB", { ...options, timeZone: "UTC" });
  return (day) => format.format(new Date(day));
};

/** These format a day as "31 Jan 2030", "31 Jan" and "Jan 2030". */
export const formatDay = formatter({ dateStyle: "medium" });
export const formatDayOfYear = formatter({ day: "numeric", month: "short" });
export const formatMonth = formatter({ month: "short", year: "numeric" });
