// Shows what a caller has used against what is allowed. `allowed` is Infinity if unlimited, and null if unknown.
import { el, tag } from "./dom.js";
import { count } from "./format.js";

const nearShare = 0.8;

export function shareOf({ used, allowed }) {
  if (allowed === 0) return 1;
  return allowed ? used / allowed : 0;
}

export const isUsedUp = (usage) => shareOf(usage) >= 1;
export const isNear = (usage) => shareOf(usage) >= nearShare && !isUsedUp(usage);

/** Creates the bar with its percentage. Without a finite allowance, there is no bar. */
export function meter(usage) {
  if (usage.allowed === Infinity) return el("span", { class: "meter" }, "unlimited");
  if (usage.allowed === null) return el("span", { class: "meter" }, "allowance unknown");

  // Rounded down, so that 100 means used up.
  const percent = usage.allowed === 0 ? 100 : Math.floor((100 * usage.used) / usage.allowed);
  const bar = el("span", { class: "bar", "aria-hidden": "true" });
  bar.style.setProperty("--bar", `${Math.min(percent, 100)}%`);

  if (isUsedUp(usage)) return el("span", { class: "meter error" }, bar, tag("error", "used up"));
  if (isNear(usage)) return el("span", { class: "meter warn" }, bar, tag("warn", `▲ ${percent} %`));
  return el("span", { class: "meter" }, bar, el("span", {}, `${percent} %`));
}

/** Creates the numbers, as in "40 of 100". */
export function amount({ used, allowed }) {
  const ofAllowed = Number.isFinite(allowed) ? ` of ${count(allowed)}` : "";
  return el("span", { class: "amount" }, el("b", {}, count(used)), ofAllowed);
}
