// The dialog for one caller: its limits, history, API keys and refusals, and what an operator can do about them.
import { attempt, call } from "./api.js";
import { blockCaller, endOverride, raiseLimit, raiseThisLimit, resetUsage, unblock } from "./caller-actions.js";
import { current } from "./current.js";
import { button, byId, el, listRow, notice, tag, text } from "./dom.js";
import { actionButton } from "./form.js";
import { ago, count, describeEnd, duration, plural } from "./format.js";
import { clearHistory, createHistory } from "./history.js";
import { blockedName, blockID, blockTargets, describeBlocked, isKeyOf, loadKeys, userOf } from "./identity.js";
import { keyButtons } from "./key-actions.js";
import * as limits from "./limits.js";
import { amount, meter } from "./meter.js";
import { createRefusalRow } from "./refusals.js";

const maxKeys = 20;
const maxRefusals = 5;

const dialog = byId("caller");
let opened = null; // the arguments of openCaller
let latestRequest = 0; // the number of the request whose response is to be shown

/** Opens the dialog. `kind` is what the caller is counted by, see identity.js. It is undefined for a typed name. */
export function openCaller(name, kind) {
  opened = { name, kind };
  text(byId("caller-title"), name);
  clearHistory();
  dialog.showModal();
  load();
}

/** Creates a caller's name as a button that opens the dialog. */
export function callerLink(name, kind, label = name) {
  return button(label, { onclick: () => openCaller(name, kind), className: "plain" });
}

async function load() {
  const request = ++latestRequest;
  const { name, kind } = opened;

  // Remove the old buttons at once, or a second reset could erase new usage.
  byId("caller-result").replaceChildren(el("p", { class: "hint" }, "Loading…"));

  // Each part can fail by itself. Without Redis, for example, the usage is unknown, but blocking still works.
  const [usage, keys, blocks] = await Promise.all([
    attempt(call("GET", `limits?key=${encodeURIComponent(name)}`), []),
    attempt(loadKeys(name.replace(/^key:/, "")), []),
    attempt(call("GET", "blocks"), []),
  ]);
  if (request !== latestRequest) return;

  const buckets = usage.value.map(withConfig).filter((bucket) => bucket.config);
  const kinds = kind ? [kind] : inferKinds(name, buckets, keys.value, blocks.value);
  const namesake = keys.value.find((apiKey) => apiKey.name === name);
  if (kinds.length === 0 && namesake && !usage.error && dialog.open) {
    openCaller(userOf(namesake), "user");
    return;
  }

  if (kinds.length > 1) {
    byId("caller-result").replaceChildren(...createChoice(name, kinds));
    return;
  }

  const caller = { name, kinds };
  caller.keys = keys.value.filter((apiKey) => kinds.some((each) => isKeyOf(apiKey, name, each)));
  caller.plan = buckets.find((bucket) => bucket.plan && belongsTo(bucket, caller))?.plan;
  caller.buckets = buckets.filter((bucket) => belongsTo(bucket, caller)).sort(byImportance);
  caller.refusals = refusalsOf(caller);

  byId("caller-result").replaceChildren(
    ...createOverview(caller, blocks.value),
    blocks.error ? notice("error", `The blocks are unknown: ${blocks.error.message}`) : "",
    el("h3", {}, "Limits"),
    ...(usage.error ? [notice("error", usage.error.message)] : createLimits(caller)),
    ...createHistory(caller.buckets),
    ...(keys.error ? [notice("error", `The API keys are unknown: ${keys.error.message}`)] : createKeys(caller)),
    ...createRefusals(caller),
  );
}

/** Asks whom a typed name stands for. A user and an org with the same name can be different customers. */
function createChoice(name, kinds) {
  const rows = kinds.map((kind) => listRow([callerLink(name, kind, `the ${limits.kindInWords(kind)} ${name}`)], ""));
  return [el("h3", {}, "Whom do you mean?"), el("ul", { class: "rows" }, ...rows)];
}

/** Adds the configured limit to a bucket as `config`, and its capacity as `allowed`. */
function withConfig(bucket) {
  const config = limits.findLimit(bucket.limit, bucket.plan);
  const allowed = bucket.unlimited ? Infinity : (bucket.capacity ?? null);
  return { ...bucket, config, allowed };
}

const isActive = (bucket) => bucket.used > 0 || Boolean(bucket.override);

/** Puts the active buckets first, and among them the quotas, because they take longest to reset. */
function byImportance(a, b) {
  return isActive(b) - isActive(a) || Boolean(b.never_resets) - Boolean(a.never_resets) || b.reset_s - a.reset_s;
}

/** Returns the kinds for which there is evidence that they count somebody under a typed name. */
function inferKinds(name, buckets, keys, blocks) {
  const own = buckets.filter((bucket) => bucket.key === name);
  const configured = new Set(["user", ...current.state.limits.map(limits.countedBy)]);

  const kinds = new Set(own.filter(isActive).map((bucket) => limits.countedBy(bucket.config)));
  for (const kind of configured) {
    if (keys.some((apiKey) => isKeyOf(apiKey, name, kind))) kinds.add(kind);
  }
  for (const block of blocks) {
    if (block.value === name) kinds.add(`claim:${block.claim}`);
  }
  // The node returns a bucket by address only if the name is an address.
  if (buckets.some((bucket) => limits.countedBy(bucket.config) === "ip")) kinds.add("ip");
  if (kinds.size > 0) return [...kinds];

  const isUser = [...current.state.refusals, ...blocks].some((entry) => entry.user === name);
  return isUser ? ["user"] : [];
}

/** Reports whether a bucket counts the caller. The node tries the name on every limit, whatever it counts by. */
function belongsTo(bucket, { name, kinds, keys, plan }) {
  const { config } = bucket;
  const plans = [plan, ...keys.map((apiKey) => apiKey.claims?.plan)];
  if (plan && config.plan && !plans.includes(config.plan) && bucket.used === 0) return false;

  const kind = limits.countedBy(config);
  const isThroughClaim = keys.some((apiKey) => userOf(apiKey) === name && isKeyOf(apiKey, bucket.key, kind));
  const hasName = bucket.key === name || kind === "ip"; // the node normalizes addresses
  return kinds.length === 0 || isThroughClaim || (kinds.includes(kind) && hasName);
}

/** Returns the latest refusals of a caller, newest first. */
function refusalsOf({ name, keys }) {
  const names = new Set([name, ...keys.map(userOf)]);
  const isOwn = (refusal) => [refusal.limit_key, refusal.user, refusal.client_ip].some((each) => names.has(each));
  return current.state.refusals.filter(isOwn).slice(0, maxRefusals);
}

/** Returns the caller's bucket whose override would have prevented a refusal, or undefined. */
function findRefusingBucket(refusal, buckets) {
  const limit = limits.findLimit(refusal.limit, refusal.plan);
  if (!limit || refusal.code === "quota-unavailable") return undefined; // that one is about Redis

  const keys = [refusal.limit_key, refusal.user]; // the node truncates a long limit key, but not a user
  const name = limits.overrideName(limit);
  return buckets.find(({ config, key }) => limits.overrideName(config) === name && keys.includes(key));
}

/** Says which limit has last refused a caller, and whether raising the caller's limit would help. */
function createRefusalNotice(refusal, canRaise) {
  const limit = limits.findLimit(refusal.limit, refusal.plan);
  const which = limit?.name ? `the limit ${limit.name}` : refusal.setting;
  const advice = canRaise ? "" : " Raising this caller's limits would not help.";
  return notice("warn", `Refused ${ago(refusal.at, current.state.now)} by ${which}: ${refusal.reason}.${advice}`);
}

/** Returns the blocks that stop a caller or some of its API keys. */
function findBlocks(caller, allBlocks) {
  const { kinds, keys, buckets } = caller;
  const candidates = [...blockTargets(caller).targets, ...keys.map((apiKey) => ({ user: userOf(apiKey) }))];

  // Only the node can tell which blocked network contains an address, or which blocked value a claim contains.
  const isUser = kinds.includes("user");
  const isWider = (block) => block?.address || (isUser && block?.claim);
  candidates.push(...buckets.map((bucket) => bucket.block).filter(isWider));
  for (const apiKey of isUser ? keys : []) {
    candidates.push(...Object.entries(apiKey.claims ?? {}).map(([claim, value]) => ({ claim, value })));
  }

  const ids = new Set(candidates.map(blockID));
  return allBlocks.filter((block) => ids.has(blockID(block)));
}

/** Creates the top of the dialog: who the caller is, the main buttons, and whether it is blocked or refused. */
function createOverview(caller, allBlocks) {
  const { name, kinds, plan, keys } = caller;
  const { targets, coverage } = blockTargets(caller);
  const blocks = findBlocks(caller, allBlocks);
  const blockedIDs = new Set(blocks.map(blockID));
  const unblocked = targets.filter((target) => !blockedIDs.has(blockID(target))); // a running block keeps its end

  // After a refusal by a limit, offer to raise only that limit. The rows below offer the others.
  const refusal = caller.refusals.find((each) => each.limit);
  let buckets = raisable(caller.buckets);
  if (refusal) buckets = [findRefusingBucket(refusal, buckets)].filter(Boolean);

  const tags = kinds.map((kind) => tag("info", limits.kindInWords(kind)));
  if (plan) tags.push(tag("info", `last seen on plan ${plan}`));

  const elements = [
    el("div", { class: "overview" },
      el("p", {}, ...tags),
      buckets.length > 0 ? actionButton(raiseLimit, { name, buckets }) : "",
      unblocked.length > 0 ? actionButton(blockCaller, { name, targets: unblocked, coverage }) : "",
      blocks.length > 0 ? actionButton(unblock, { name, targets: blocks }) : "",
    ),
  ];
  if (blocks.length > 0) {
    const firstToEnd = blocks.reduce((a, b) => (Date.parse(a.until) <= Date.parse(b.until) ? a : b));
    const extent = describeBlocked(caller, blockedIDs) || `blocked as part of ${blockedName(firstToEnd)}`;
    elements.push(notice("error", `${extent} ${describeEnd(firstToEnd)}`));
  }
  if (refusal) elements.push(createRefusalNotice(refusal, buckets.length > 0));
  if (plan && keys.some((apiKey) => (apiKey.claims?.plan ?? plan) !== plan)) {
    elements.push(el("p", { class: "hint" }, "A key has another plan. Its numbers appear here with its next request."));
  }
  if (targets.length === 0) {
    elements.push(el("p", { class: "hint", "data-role": "operator" },
      "A block needs a user, an API key, a claim or an address. Click a user in the refusals, or use Block a caller.",
    ));
  }
  if (current.me.method === "open") {
    elements.push(el("p", { class: "hint" }, "Read-only: set admin.token to raise a limit or block this caller."));
  }
  return elements;
}

const isRaisable = ({ config }) => !config.shadow && config.unit !== "failed requests";

/** Returns one bucket for each override that would allow the caller more. The plans in by_plan share an override. */
function raisable(buckets) {
  const overrideOf = ({ config, key }) => JSON.stringify([limits.overrideName(config), key]);
  return [...Map.groupBy(buckets.filter(isRaisable), overrideOf).values()].map(([first]) => first);
}

/** Creates the list of limits. Most are unused, so those are collapsed, unless they belong to the caller's plan. */
function createLimits({ name, buckets, plan, keys, refusals }) {
  const list = (some) => el("ul", { class: "buckets" }, ...some.map((bucket) => createBucketRow(name, bucket)));

  const plans = [plan, refusals[0]?.plan, ...keys.map((apiKey) => apiKey.claims?.plan)].filter(Boolean);
  const isShown = (bucket) => isActive(bucket) || plans.includes(bucket.config.plan);
  const active = buckets.filter(isShown);
  const unused = buckets.filter((bucket) => !isShown(bucket));

  return [
    active.length > 0 ? list(active) : el("p", { class: "hint" }, `Nothing is used under the name ${name} right now.`),
    unused.length > 0 ? el("details", {}, el("summary", {}, plural(unused.length, "unused limit")), list(unused)) : "",
  ];
}

function createBucketRow(name, bucket) {
  const { config, key, override } = bucket;
  // Requests in progress cannot be refunded. Apart from lifetime quotas, only their limits have no reset time.
  const willReset = bucket.used > 0 && bucket.reset_s > 0;
  const canReset = willReset || (bucket.used > 0 && bucket.never_resets);

  const remarks = [];
  const number = limits.numberOf(bucket.allowance);
  if (config.kind === "rate" && number && number !== bucket.allowed) {
    remarks.push(`the bar shows the burst of a rate of ${limits.formatNumber(number)}`);
  }
  if (bucket.allowance?.source === "claim") remarks.push("allowance of the last request");
  if (bucket.strict) remarks.push("strict");
  if (bucket.shadow) remarks.push("shadow, denies nothing");
  if (config.plan) remarks.push(`plan ${config.plan}`);
  if (key !== name) remarks.push(`counted as ${key}`);
  if (willReset) remarks.push(`resets in ${duration(bucket.reset_s)}`);
  if (override) remarks.push(`override ${describeEnd(override)}`);
  if (bucket.warning) remarks.push(`▲ ${bucket.warning}`);

  return el("li", {},
    el("p", {}, el("b", {}, limits.titleOf(config)), " ", el("small", {}, limits.describeUnit(config))),
    amount(bucket),
    meter(bucket),
    el("small", {}, remarks.join(" · ")),
    el("div", { class: "row-actions" },
      isRaisable(bucket) ? actionButton(raiseThisLimit, { name, buckets: [bucket] }) : "",
      override ? actionButton(endOverride, { limit: limits.overrideName(config), key }) : "",
      canReset ? actionButton(resetUsage, bucket) : "",
    ),
  );
}

function createKeys({ keys }) {
  if (keys.length === 0) return [];

  const rows = keys.slice(0, maxKeys).map((apiKey) => {
    const claims = Object.entries(apiKey.claims ?? {}).map(([claim, value]) => `${claim} ${value}`);
    const lastUse = apiKey.last_used_at ? `used ${ago(apiKey.last_used_at, current.state.now)}` : "never used";
    const detail = [...claims, lastUse].join(" · ");
    return listRow([callerLink(userOf(apiKey), "user", apiKey.name)], detail, keyButtons(apiKey));
  });
  const title = keys.length > maxKeys ? `${maxKeys} of ${count(keys.length)} API keys` : "API keys";
  return [el("h3", {}, title), el("ul", { class: "rows" }, ...rows)];
}

function createRefusals({ refusals }) {
  const rows = refusals.map((refusal) => {
    const sender = refusal.user ? callerLink(refusal.user, "user") : callerLink(refusal.client_ip, "ip");
    return createRefusalRow(refusal, sender, current.state.now);
  });
  return [
    el("h3", {}, "Latest refusals"),
    rows.length > 0 ? el("ul", { class: "refusals" }, ...rows) : el("p", { class: "hint" }, "No recent refusals."),
  ];
}

document.addEventListener("changed", () => {
  if (dialog.open) load();
});
