// The configured limits: how to find them, what they allow, and how to say that in words. A number is a rate, a quota
// or a concurrency. It is Infinity if it is unlimited, and null if it is unknown.
import { current } from "./current.js";
import { count } from "./format.js";

/** The names of the periods of a quota, by its `per`. A lifetime has none. */
export const periodLabels = {
  day: { current: "Today", previous: "Yesterday" },
  week: { current: "This week", previous: "Last week" },
  month: { current: "This month", previous: "Last month" },
};

/**
 * Adds `limits` to a state: the limits of all routes and plans, with more fields. `label` is a limit's name in the
 * admin API, `owner` says where it is configured, and `plan` is set if it belongs to a plan.
 *
 * It also adds `limitsByName`, which has the limits for each name that the admin API can give to their buckets.
 */
export function linkLimits(state) {
  const of = (owner, limits, plan) => limits.map((limit) => ({ ...limit, owner, plan, label: limit.name || limit.id }));
  state.limits = [
    ...state.routes.flatMap((route) => of(route.route, route.limits)),
    ...state.plans.flatMap(({ plan, limits }) => of("All routes", limits, plan)),
    ...of("All routes", state.global_rate_limit),
  ];

  const variants = [];
  for (const limit of state.limits) {
    variants.push({ ...limit, apiName: limit.label }, { ...limit, apiName: `ip:${limit.id}`, isAnonymous: true });
    if (limit.id !== limit.label) variants.push({ ...limit, apiName: limit.id }); // as in a refusal
    for (const [plan, id] of Object.entries(limit.plan_ids ?? {})) {
      variants.push({ ...limit, plan, apiName: id }, { ...limit, plan, apiName: `ip:${id}`, isAnonymous: true });
    }
  }
  state.limitsByName = Map.groupBy(variants, (limit) => limit.apiName);
}

/** Returns the limit with a name from the admin API, or undefined. Plans can share a name, so `plan` selects one. */
export function findLimit(name, plan) {
  const limits = current.state.limitsByName.get(name) ?? [];
  return limits.find((limit) => limit.plan === plan) ?? limits[0];
}

/** Returns the name under which the overrides of a limit are stored. All plans share it. */
export const overrideName = (limit) => (limit.isAnonymous ? `ip:${limit.id}` : limit.label);

/** Returns what a limit counts its callers by, such as "user" or "claim:org". */
export const countedBy = (limit) => (limit.isAnonymous && !limit.key_by.includes("+") ? "ip" : limit.key_by);

/** Returns the name of the claim in a result of countedBy, or undefined if that is not a single claim. */
export const claimOf = (key) => /^claim:([^+]+)$/.exec(key)?.[1];

/** Reports whether a limit is a quota that never resets. The limit can be undefined. */
export const isLifetime = (limit) => limit?.per === "lifetime";

/** Returns the number that the configuration lists for a plan. What a single caller gets, only the node can say. */
export function numberFor(limit, plan) {
  if (limit.unlimited_plans?.includes(plan)) return Infinity;
  if (Object.hasOwn(limit.by_plan ?? {}, plan)) return limit.by_plan[plan];
  return limit.rate || limit.burst || Infinity;
}

/** Returns the number of an allowance or an override from the admin API. */
export const numberOf = (allowance) => (allowance?.unlimited ? Infinity : (allowance?.number ?? null));

export const formatNumber = (number) => (number === Infinity ? "unlimited" : count(number));

/** Returns what people call a limit: its name, or else where it applies. */
export const titleOf = (limit) => limit.name || limit.owner;

/** Turns key_by into words, such as "org and address" for claim:org+ip. */
export function kindInWords(keyBy) {
  const words = keyBy.split("+").map((key) => (key === "ip" ? "address" : key.replace(/^\w+:/, "")));
  return words.join(" and ");
}

/** Says what the number of a limit means, as in "requests a month per org". */
export function describeUnit({ kind, per, unit = "requests", key_by: keyBy }) {
  const article = per === "hour" ? "an" : "a";
  const period = kind === "concurrency" ? "at once" : `${article} ${per}`;
  const scope = keyBy === "global" ? "in total" : `per ${kindInWords(keyBy)}`;
  return per === "lifetime" ? `${unit} ${scope}, never reset` : `${unit} ${period} ${scope}`;
}

/** Says for whom a limit is strict, as in "strict except for pro". The result is empty if it is strict for nobody. */
function describeStrictness({ strict = false, strict_by_plan: byPlan = {} }) {
  const exceptions = Object.keys(byPlan).filter((plan) => byPlan[plan] !== strict);
  if (exceptions.length === 0) return strict ? "strict" : "";
  return `${strict ? "strict except for" : "strict only for"} ${exceptions.join(" and ")}`;
}

/** Describes a limit, as in "50 requests a month per org (calls, varies by plan)". */
export function describeLimit(limit) {
  const remarks = [];
  if (limit.name) remarks.push(limit.name);
  if (limit.rate && limit.burst !== limit.rate) remarks.push(`burst ${count(limit.burst)}`);
  if (limit.if_json) remarks.push(`if ${limit.if_json}`);
  if (limit.cost > 1) remarks.push(`cost ${count(limit.cost)}`);
  if (limit.by_plan) remarks.push("varies by plan");
  if (limit.number_from) remarks.push("varies by caller");
  const strictness = describeStrictness(limit);
  if (strictness) remarks.push(strictness);
  if (limit.shadow) remarks.push("shadow, denies nothing");

  const allowance = `${formatNumber(numberFor(limit))} ${describeUnit(limit)}`;
  return remarks.length > 0 ? `${allowance} (${remarks.join(", ")})` : allowance;
}
