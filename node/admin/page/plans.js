// The plans with their limits, and the results of shadow limits.
import { byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { allowance, count } from "./format.js";
import { visible } from "./lists.js";

/**
 * Returns the limits of all routes and plans, with two more fields. `owner` says where a limit is configured, and
 * `label` is its name in the admin API.
 */
export function allLimits(state) {
  const of = (owner, limits) => limits.map((limit) => ({ ...limit, owner, label: limit.name || limit.id }));
  return [
    ...state.routes.flatMap((route) => of(route.route, route.limits)),
    ...state.plans.flatMap((plan) => of("plans", plan.limits)),
    ...of("all routes", state.global_rate_limit),
  ];
}

export function showPlans(state) {
  byId("plans-section").hidden = state.plans.length === 0;

  syncChildren(byId("plans"), visible("plans", state.plans, { searchTexts: ({ plan }) => ["plan", plan] }), {
    key: ({ plan }) => plan,
    create: ({ plan }) => {
      const limits = el("dd");
      return { element: el("div", {}, el("dt", {}, plan), limits), limits };
    },
    update: (row, { limits }) => text(row.limits, limits.map(describeLimit).join("\n") || "only the limits of the routes"),
  });
}

/** Describes what a limit allows, with its name and its mode. */
export function describeLimit(limit) {
  const remarks = [];
  if (limit.strict) remarks.push("strict");
  if (limit.shadow) remarks.push("shadow, denies nothing");
  if (limit.name) remarks.push(limit.name);

  return remarks.length > 0 ? `${allowance(limit)} (${remarks.join(", ")})` : allowance(limit);
}

export function showShadows(state) {
  // A limit that several routes share has one result.
  const key = (limit) => `${limit.id} ${limit.about}`;
  const found = allLimits(state).filter((limit) => limit.shadow_result);
  const shadows = [...new Map(found.map((limit) => [key(limit), limit])).values()];
  byId("shadows-section").hidden = shadows.length === 0;

  const searchTexts = (limit) => ["shadow", limit.label, limit.owner, limit.shadow_result.callers];
  syncChildren(byId("shadows"), visible("shadows", shadows, { searchTexts }), {
    key,
    create: createShadowRow,
    update: (row, { shadow_result: result }) => {
      text(row.rejected, count(result.rejected));
      text(row.callers, result.callers?.join(", ") ?? "");
    },
  });
}

function createShadowRow(limit) {
  const rejected = cell("Would have rejected", "number");
  const callers = cell("Latest callers");
  const name = rowHeader("Limit", el("b", {}, limit.label), el("small", {}, `${limit.owner} · ${allowance(limit)}`));
  return { element: el("tr", { role: "row" }, name, rejected, callers), rejected, callers };
}
