// The actions on one caller: overrides, blocks and resets. form.js describes their fields.
import { call } from "./api.js";
import { endOptions, outcome } from "./form.js";
import { count, dateTime, describeUntil, shortList } from "./format.js";
import { invalidateHistory } from "./history.js";
import { blockedName } from "./identity.js";
import { describeUnit, formatNumber, isLifetime, numberOf, overrideName, titleOf } from "./limits.js";

export const raiseLimit = {
  name: "raiseLimit",
  label: "Raise a limit",
  role: "operator",
  style: "primary",
  form: ({ name, buckets }) => ({
    title: `Raise a limit for ${name}`,
    about: "The new number replaces the plan's number until it ends. The usage so far stays on the bill.",
    fields: [
      { name: "bucket", label: "Limit", options: buckets.map((bucket, i) => [i, describeBucket(bucket, name)]) },
      {
        name: "number",
        label: "New total, or “unlimited”",
        pattern: "[0-9]{1,15}|unlimited",
        required: "",
        autofocus: "",
      },
      { name: "end", label: "Ends", options: [["", ""], ...endOptions] },
    ],
    update: ({ bucket, number, end }) => {
      const now = numberOf(buckets[bucket.value].allowance);
      number.placeholder = now ? `now ${formatNumber(now)}` : "";

      // Somebody who means "50 more" would otherwise cut the customer off.
      const isLower = Number(number.value) < now;
      number.setCustomValidity(isLower ? `This is the new total, and the limit is already ${formatNumber(now)}.` : "");

      const { config } = buckets[bucket.value];
      const isQuota = config.kind === "quota";
      end.options[0].text = isLifetime(config) ? "never" : "with the quota's period";
      end.options[0].hidden = !isQuota;
      if (!isQuota && !end.value) end.selectedIndex = 1;
    },
    buttons: [{ label: "Set the limit", run: (values) => setOverride(buckets[values.bucket], values) }],
  }),
};

/** Is raiseLimit as a plain button, for the row of one limit. */
export const raiseThisLimit = { ...raiseLimit, name: "raiseThisLimit", label: "Raise", style: undefined };

function describeBucket({ config, key }, callerName) {
  const description = `${titleOf(config)}: ${describeUnit(config)}`;
  const ofPlan = config.plan && !config.by_plan ? `, plan ${config.plan}` : "";
  return key === callerName ? description + ofPlan : `${description}${ofPlan}, for ${key}`;
}

async function setOverride({ config, key }, { number, end }) {
  const request = { limit: overrideName(config), key };
  if (number === "unlimited") request.unlimited = true;
  else request.number = Number(number);
  if (end) request.for_s = Number(end);

  const result = await call("POST", "overrides", request);
  const allowed = formatNumber(numberOf(result));
  return outcome(`The limit of ${key} is ${allowed} ${describeUntil(result.until)}.`, result);
}

export const endOverride = {
  name: "endOverride",
  label: "End override",
  role: "operator",
  style: "danger",
  form: ({ limit, key }) => ({
    title: `End the override for ${key}?`,
    about: `The normal limit applies again at once. If ${key} has used more than that, its requests get a 429.`,
    buttons: [{ label: "End the override", run: () => deleteOverride(limit, key) }],
  }),
};

async function deleteOverride(limit, key) {
  return outcome(`The override for ${key} has ended.`, await call("DELETE", "overrides", { limit, key }));
}

export const resetUsage = {
  name: "resetUsage",
  label: "Reset usage",
  role: "operator",
  style: "danger",
  form: (bucket) => ({
    title: `Reset ${titleOf(bucket.config)} for ${bucket.key}?`,
    about: describeReset(bucket),
    once: true,
    noRetry: true,
    buttons: [{ label: "Reset", run: () => refund(bucket) }],
  }),
};

function describeReset({ config, used }) {
  if (config.kind !== "quota") return `The caller gets ${count(used)} ${config.unit} back, and can use them at once.`;

  const period = isLifetime(config) ? "" : ` in the current ${config.per}`;
  return `This lowers the bill by ${count(used)} ${config.unit}${period}, and cannot be undone. ` +
    "To allow more and keep the bill, raise the limit instead.";
}

async function refund({ limit, key, used }) {
  const path = `limits/${encodeURIComponent(limit)}?key=${encodeURIComponent(key)}`;
  invalidateHistory(); // even if the request fails, because the refund may have been made
  return outcome(`Refunded ${count(used)} to ${key}.`, await call("POST", path, { return: used }));
}

const blockEffect = "Until the block ends, all nodes answer new requests with 403, and do not charge them. " +
  "Open streams and WebSockets end within five seconds.";
const blockEndField = { name: "end", label: "Ends", options: endOptions };

/** Blocks a caller from its dialog. `targets` and `coverage` come from blockTargets in identity.js. */
export const blockCaller = {
  name: "blockCaller",
  label: "Block",
  role: "operator",
  style: "danger",
  form: ({ name, targets, coverage }) => ({
    title: `Block ${name}?`,
    about: `${coverage} ${blockEffect}`,
    fields: [blockEndField],
    buttons: [{ label: "Block", run: ({ end }) => addBlocks(targets, end) }],
  }),
};

export const addBlock = {
  name: "addBlock",
  label: "Block a caller",
  role: "operator",
  style: "danger",
  form: () => ({
    title: "Block an address, a user or a claim?",
    about: `${blockEffect} An API key is the user key:NAME. To block an organization, block its claim.`,
    fields: [
      {
        name: "by",
        label: "Block",
        options: [["address", "an address or a network"], ["user", "a user"], ["claim", "everybody with a claim"]],
      },
      { name: "claim", label: "Name of the claim", placeholder: "org", required: "" },
      { name: "value", label: "Address, user or value of the claim", required: "", autofocus: "" },
      blockEndField,
    ],
    update: ({ by, claim, value }) => {
      claim.disabled = by.value !== "claim";
      claim.closest("label").hidden = claim.disabled;
      value.placeholder = { address: "203.0.113.0/24", user: "ann", claim: "acme" }[by.value];
    },
    buttons: [{
      label: "Block",
      run: ({ by, claim, value, end }) => addBlocks([by === "claim" ? { claim, value } : { [by]: value }], end),
    }],
  }),
};

export const unblock = {
  name: "unblock",
  label: "Unblock",
  role: "operator",
  form: ({ name, targets }) => ({
    title: `Unblock ${name}?`,
    about: `This ends the block of ${namesOf(targets)} on all nodes.`,
    buttons: [{ label: "Unblock", run: () => deleteBlocks(targets) }],
  }),
};

const namesOf = (targets) => shortList(targets.map(blockedName));

async function addBlocks(targets, end) {
  const results = await changeBlocks("POST", targets, { for_s: Number(end) });
  return outcome(`Blocked ${namesOf(results)} until ${dateTime(results[0].until)}.`, ...results);
}

async function deleteBlocks(targets) {
  return outcome(`Unblocked ${namesOf(targets)}.`, ...(await changeBlocks("DELETE", targets)));
}

/** Sends one request for each target. It stops at the first error, which then names the targets that are left. */
async function changeBlocks(method, targets, fields) {
  const results = [];
  for (const [i, { user, address, claim, value }] of targets.entries()) {
    try {
      results.push(await call(method, "blocks", { user, address, claim, value, ...fields }));
    } catch (error) {
      const hasEnded = method === "DELETE" && error.cause?.status === 404; // for example, in an earlier attempt
      if (!hasEnded) throw new Error(`Failed for ${namesOf(targets.slice(i))}: ${error.message}`);
    }
  }
  return results;
}
