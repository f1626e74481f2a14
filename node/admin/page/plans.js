// The table of plans and limits, and the results of shadow limits.
import { byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { count } from "./format.js";
import { describeUnit, formatNumber, numberFor, titleOf } from "./limits.js";
import { visible } from "./lists.js";

/** Shows a column for each plan, and a row for each limit that depends on the plan. */
export function showPlans(state) {
  // The limits of different plans share a row if they count the same thing. So do routes that share a named limit.
  const rowKey = (limit) => (limit.plan ? `${limit.name} ${describeRow(limit)}` : limit.id);
  const groups = Map.groupBy(state.limits.filter((limit) => limit.plan || limit.by_plan), rowKey);

  // As on a price list, the smallest plan comes first.
  const [firstGroup = []] = groups.values();
  const plans = state.plans.map(({ plan }) => plan);
  plans.sort((a, b) => numberInGroup(firstGroup, a) - numberInGroup(firstGroup, b));
  byId("plans-section").hidden = plans.length === 0;

  syncChildren(byId("plans-head"), [null, ...plans], {
    key: (plan) => plan,
    create: (plan) => ({ element: el("th", { scope: "col" }, plan ?? "Limit") }),
  });

  const rows = [...groups].map(([id, limits]) => ({
    id,
    title: titleOf(limits[0]),
    about: describeRow(limits[0]),
    numbers: plans.map((plan) => describeNumber(limits, plan)),
  }));

  syncChildren(byId("plans"), visible("plans", rows, { searchTexts: (row) => [row.title, row.about, plans] }), {
    key: (row) => JSON.stringify(row),
    create: ({ title, about, numbers }) => {
      const header = rowHeader("Limit", el("b", {}, title), el("small", {}, about));
      return { element: el("tr", {}, header, ...numbers.map((number) => el("td", {}, number))) };
    },
  });
}

const describeRow = (limit) => describeUnit(limit) + (limit.shadow ? " (shadow, denies nothing)" : "");

function describeNumber(limits, plan) {
  const number = formatNumber(numberInGroup(limits, plan));
  const { rate, burst } = limits.find((limit) => limit.plan === plan) ?? {};
  return rate && burst !== rate ? `${number} (burst ${count(burst)})` : number;
}

function numberInGroup(limits, plan) {
  const limit = limits.find((each) => each.plan === plan || !each.plan);
  return limit ? numberFor(limit, plan) : Infinity;
}

export function showShadows(state) {
  // A limit that several routes share has one result.
  const key = (limit) => `${limit.id} ${limit.about}`;
  const found = state.limits.filter((limit) => limit.shadow_result);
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
  const about = `${limit.owner} · ${formatNumber(numberFor(limit))} ${describeUnit(limit)}`;
  const name = rowHeader("Limit", el("b", {}, titleOf(limit)), el("small", {}, about));
  return { element: el("tr", { role: "row" }, name, rejected, callers), rejected, callers };
}
