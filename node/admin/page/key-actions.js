// The actions on API keys. form.js describes their fields.
import { call } from "./api.js";
import { current } from "./current.js";
import { actionButton, outcome, parsePairs } from "./form.js";

const keyPath = (name) => `keys/${encodeURIComponent(name)}`;
const newKeyOutcome = (result) => outcome(`Copy the key now. It is not shown again.\n\n${result.key}`, result);
const hasPlans = () => current.state.plans.length > 0;

/** Creates the buttons for a key. A key from the configuration file can only be changed there. */
export function keyButtons(apiKey) {
  if (apiKey.source !== "admin") return [];

  const actions = hasPlans() ? [changePlan, rotateKey, deleteKey] : [rotateKey, deleteKey];
  return actions.map((action) => actionButton(action, apiKey));
}

function planField(value) {
  const plans = current.state.plans.map(({ plan }) => [plan, plan]);
  return { name: "plan", label: "Plan", value, options: [["", "none: the rules or the default apply"], ...plans] };
}

export const addKey = {
  name: "addKey",
  label: "Create a key",
  role: "admin",
  form: () => ({
    title: "Create an API key",
    about: "The key works on all nodes at once.",
    once: true,
    fields: [
      { name: "name", label: "Name", required: "" },
      ...(hasPlans() ? [planField("")] : []),
      { name: "scope", label: "Scope", placeholder: "orders:read" },
      { name: "claims", label: "Claims, one per line", rows: 2, placeholder: "org=acme" },
      { name: "expires", label: "Expires (00:00 UTC)", type: "date" },
    ],
    buttons: [{ label: "Create", run: postKey }],
  }),
};

async function postKey({ name, plan, scope, claims, expires }) {
  const request = { name, scope, claims: parsePairs(claims, "=") };
  if (plan) request.claims.plan = plan;
  if (expires) request.expires_at = `${expires}T00:00:00Z`;
  return newKeyOutcome(await call("POST", "keys", request));
}

const changePlan = {
  name: "changePlan",
  label: "Change plan",
  role: "admin",
  form: ({ name, claims }) => ({
    title: `Change the plan of ${name}`,
    about: "The plan applies from the key's next request. The customer's other keys keep their plans.",
    fields: [planField(claims?.plan)],
    buttons: [{ label: "Change the plan", run: ({ plan }) => patchPlan(name, plan) }],
  }),
};

async function patchPlan(name, plan) {
  // The body is a merge patch, so the key keeps its other claims.
  const receipt = await call("PATCH", keyPath(name), { claims: { plan: plan || null } });
  return outcome(plan ? `${name} is now on the plan ${plan}.` : `${name} no longer names a plan.`, receipt);
}

const rotateKey = {
  name: "rotateKey",
  label: "Rotate",
  role: "admin",
  form: ({ name }) => ({
    title: `Rotate the key ${name}?`,
    about: "The key gets a new secret, and keeps its claims and usage. Clients get a 401 once the old secret expires.",
    once: true,
    fields: [
      {
        name: "overlap",
        label: "The old secret expires",
        value: "3600",
        options: [[0, "now"], [3600, "in 1 hour"], [86400, "in 1 day"], [604800, "in 7 days"]],
      },
    ],
    buttons: [{ label: "Rotate", run: ({ overlap }) => postRotation(name, overlap) }],
  }),
};

async function postRotation(name, overlap) {
  return newKeyOutcome(await call("POST", `${keyPath(name)}/rotate`, { overlap_s: Number(overlap) }));
}

const deleteKey = {
  name: "deleteKey",
  label: "Delete",
  role: "admin",
  style: "danger",
  form: ({ name }) => ({
    title: `Delete the key ${name}?`,
    about: "All nodes refuse the key at once. This cannot be undone.",
    buttons: [{ label: "Delete", run: async () => outcome(`Deleted ${name}.`, await call("DELETE", keyPath(name))) }],
  }),
};
