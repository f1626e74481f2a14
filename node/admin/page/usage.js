// The callers of a quota, with what they have used of their allowance.
import { attempt, call, mayRead } from "./api.js";
import { callerLink } from "./caller.js";
import { current } from "./current.js";
import { attribute, button, byId, cell, el, notice, rowHeader, syncChildren, tag, text } from "./dom.js";
import { clock, count, dateTime, plural } from "./format.js";
import { blockID, describeBlocked, loadKeys } from "./identity.js";
import { claimOf, countedBy, describeUnit, findLimit, isLifetime, numberOf, periodLabels, titleOf } from "./limits.js";
import { visible } from "./lists.js";
import { amount, isNear, isUsedUp, meter, shareOf } from "./meter.js";

const firstRows = 10;

const orders = {
  share: (a, b) => shareOf(b) - shareOf(a) || b.used - a.used,
  used: (a, b) => b.used - a.used,
};

let top = 10000; // how many callers to load, until the user asks for all
let callers = null; // the rows of the table, or null if there is no list
let isPartial = false; // the list lacks the lighter callers
let latestRequest = 0; // the number of the request whose response is to be shown

const selectedQuota = () => findLimit(byId("usage-quota").value);

/** Says what the user has to do to get a list, or returns "" if nothing is missing. */
function findObstacle(state, me) {
  if (!state.limits.some((limit) => limit.kind === "quota")) {
    return "To see what each customer uses, give a route with authentication a quota and a rate, " +
      "such as rate_limit: [{name: calls, key_by: user, quota: 1000, per: month}, {key_by: user, rps: 10}].";
  }
  if (!state.redis.configured && state.members.length > 1) return "Set redis.url to list the callers of all nodes.";
  if (!mayRead(me, "operator")) return "The list of callers needs the role operator, but you can look up one above.";
  return "";
}

/** Updates the choice of quotas and periods. */
export function showQuotas(state, me) {
  const obstacle = findObstacle(state, me);
  text(byId("usage-obstacle"), obstacle);
  byId("usage-controls").hidden = Boolean(obstacle);
  byId("usage-result").hidden = Boolean(obstacle);

  // Quotas with the same name share their buckets, so each name is listed once. The first is selected at the start.
  const isSecondary = (quota) => Boolean(quota.shadow) || quota.key_by === "global";
  const found = state.limits.filter((limit) => limit.kind === "quota").sort((a, b) => isSecondary(a) - isSecondary(b));
  const quotas = [...new Map(found.map((quota) => [quota.label, quota])).values()];
  syncChildren(byId("usage-quota"), quotas, {
    key: (quota) => quota.label,
    create: (quota) => ({ element: el("option", { value: quota.label }) }),
    update: (row, quota) => text(row.element, quota.name || `${quota.owner}: ${describeUnit(quota)}`),
  });
  byId("usage-quota").hidden = quotas.length < 2;

  const quota = selectedQuota();
  text(byId("usage-about"), quota ? describeQuota(quota) : "");

  const labels = periodLabels[quota?.per] ?? periodLabels.month;
  for (const option of byId("usage-period").options) text(option, labels[option.value]);
  byId("usage-period").hidden = isLifetime(quota);
}

function describeQuota(quota) {
  const description = `${titleOf(quota)}: ${describeUnit(quota)}`;
  if (quota.shadow) return `${description} (shadow, denies nothing)`;
  return quota.number_from ? `${description}, as allowed at each caller's last request` : description;
}

/** Removes the list, so that it is not mistaken for the quota or the period that was just selected. */
export function clearUsage() {
  latestRequest++;
  callers = null;
  byId("usage-notices").replaceChildren();
  byId("usage-footer").replaceChildren("Loading…");
  showUsage();
}

/** Loads the selected list. `entries` has the running blocks, which are shown in its rows. */
export async function loadUsage(entries) {
  if (findObstacle(current.state, current.me)) return;

  const request = ++latestRequest;
  const quota = selectedQuota();
  const period = isLifetime(quota) ? "current" : byId("usage-period").value;
  const path = `limits/${encodeURIComponent(quota.label)}/usage`;
  attribute(byId("usage-result"), "aria-busy", true);

  const [{ value: usage, error }, keys] = await Promise.all([
    attempt(call("GET", `${path}?period=${period}&top=${top}`), null),
    attempt(loadKeysByCaller(quota, entries.blocks.value), new Map()),
  ]);
  if (request !== latestRequest) return;

  callers = usage && usage.callers.map((caller) => toRow(caller, period));
  isPartial = Boolean(usage?.more);
  if (callers && period === "current") markBlocked(callers, entries.blocks.value, keys.value);

  const notices = [];
  if (error) notices.push(notice("error", error.message));
  if (keys.error) notices.push(notice("error", `Blocked API keys are not marked: ${keys.error.message}`));
  if (usage?.warning) notices.push(notice("warn", usage.warning));
  if (usage?.more) {
    const loadAll = button("Load all");
    loadAll.onclick = () => {
      top = "all";
      loadUsage(entries);
    };
    notices.push(notice("warn", `These are only the heaviest ${plural(callers.length, "caller")}. `, loadAll));
  }

  attribute(byId("usage-result"), "aria-busy", null);
  byId("usage-notices").replaceChildren(...notices);
  byId("usage-footer").replaceChildren(...(usage ? createFooter(usage, path) : []));
  showUsage();
}

/** Returns the API keys of each caller. They are only needed to see whose keys are blocked, if a claim is counted. */
async function loadKeysByCaller(quota, blocks) {
  const claim = claimOf(countedBy(quota));
  if (!claim || !blocks.some((block) => block.user?.startsWith("key:"))) return new Map();
  return Map.groupBy(await loadKeys(""), (apiKey) => apiKey.claims?.[claim]);
}

/** In the current period, a caller is allowed what its next request would be. Before that, what its last one was. */
function toRow(caller, period) {
  const limit = findLimit(caller.limit, caller.plan);
  const allowance = period === "current" ? caller.allowance : { number: caller.quota, unlimited: caller.unlimited };
  return { ...caller, kind: limit && countedBy(limit), allowed: numberOf(allowance) };
}

function markBlocked(rows, blocks, keysByCaller) {
  const blocked = new Set(blocks.map(blockID));

  for (const row of rows) {
    row.blocked = describeBlocked({ name: row.key, kinds: [row.kind], keys: keysByCaller.get(row.key) ?? [] }, blocked);
  }
}

function createFooter(usage, path) {
  const summary = [
    usage.provisional ? `${usage.period}, provisional` : usage.period,
    plural(usage.callers.length, "caller"),
    `counting since ${dateTime(usage.counting_since)}`,
    `read at ${clock(Date.now())}`,
  ];

  // Ask for the period by its name, because "current" may be another one by the time of the click.
  const download = el("a", {
    href: `${path}?period=${usage.period}&top=all&format=csv`,
    download: `usage-${usage.limit}-${usage.period}${usage.provisional ? "-provisional" : ""}.csv`,
  }, "Download all as CSV");

  return [el("span", {}, summary.join(" · ")), download];
}

/** Draws the list that was loaded. */
export function showUsage() {
  const all = callers ?? [];
  byId("usage-list").hidden = callers === null;
  byId("usage-list").classList.toggle("without-plans", !all.some((caller) => caller.plan));

  const lacksShares = isPartial || all.some((caller) => caller.allowed === null);
  showStatistic("callers", all.length, isPartial);
  showStatistic("used-up", all.filter(isUsedUp).length, lacksShares);
  showStatistic("near", all.filter(isNear).length, lacksShares);
  showStatistic("total", all.reduce((sum, caller) => sum + caller.used, 0), isPartial);

  all.sort(orders[byId("usage-order").value]);
  const searchTexts = (caller) => [caller.key, caller.plan];
  syncChildren(byId("usage"), visible("usage", all, { searchTexts, rows: firstRows }), {
    key: (caller) => JSON.stringify([caller.limit, caller.key]),
    create: createRow,
    update: updateRow,
  });
}

function showStatistic(name, value, isLowerBound) {
  const prefix = isLowerBound ? "≥ " : "";
  text(byId(`stat-${name}`), prefix + count(value));
  attribute(byId(`stat-${name}`), "class", value > 0 ? null : "zero");
}

function createRow({ key, kind }) {
  // A key that the node has hashed or quoted is not the name of a bucket, so a lookup would find nothing.
  const canLookUp = key && !/^"|(^|,)(hash|sha256):/.test(key);
  const name = canLookUp ? callerLink(key, kind) : key || "all callers together";

  const parts = {
    tags: el("span", { class: "tags" }),
    plan: cell("", "plan"),
    meter: cell("", "meter-cell"),
    amount: cell("", "number"),
  };
  const header = rowHeader("Caller", name, parts.tags);
  return { element: el("tr", { role: "row" }, header, parts.plan, parts.meter, parts.amount), ...parts };
}

function updateRow(row, caller) {
  row.tags.replaceChildren(
    caller.anonymous ? tag("info", "anonymous") : "",
    caller.allowance?.source === "override" ? tag("accent", "override") : "",
    caller.blocked ? tag("error", caller.blocked) : "",
  );
  text(row.plan, caller.plan ?? "");
  row.meter.replaceChildren(meter(caller));
  row.amount.replaceChildren(amount(caller));
}

byId("usage-order").onchange = showUsage;
