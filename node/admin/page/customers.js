// The Customers view. Listing the usage scans Redis, and there can be 100,000 blocks. So these lists are loaded when
// the view is opened and after an action, but never on a timer. The keys and plans come with each state.
import { revoke } from "./actions.js";
import { attempt, call } from "./api.js";
import { callerLink, openCaller } from "./caller.js";
import { addBlock, endOverride, unblock } from "./caller-actions.js";
import { byId, listRow, notice, syncChildren, tag } from "./dom.js";
import { actionButton } from "./form.js";
import { describeEnd } from "./format.js";
import { blockedName, blockType } from "./identity.js";
import { addKey } from "./key-actions.js";
import { showKeys } from "./keys.js";
import { countedBy, describeUnit, findLimit, formatNumber, numberOf, titleOf } from "./limits.js";
import { visible } from "./lists.js";
import { showPlans, showShadows } from "./plans.js";
import { clearUsage, loadUsage, showQuotas, showUsage } from "./usage.js";

const revokeButton = actionButton(revoke);
byId("blocks-actions").append(revokeButton, actionButton(addBlock));
byId("keys-actions").append(actionButton(addKey));

let loaded = null; // {overrides, blocks}, each a result of `attempt`
let latestRequest = 0; // the number of the request whose response is to be shown

export function showCustomers(state, me) {
  byId("search-form").hidden = false; // only now, because a lookup and a refresh need a state

  const hasAuth = state.routes.some((route) => route.auth !== "none");
  revokeButton.hidden = !hasAuth;
  byId("keys-section").hidden = !hasAuth && state.keys.total === 0;
  byId("overrides-section").hidden = state.limits.length === 0 && !loaded?.overrides.value.length;
  byId("customers-read-only").hidden = me.method !== "open";

  showQuotas(state, me);
  showKeys(state);
  showPlans(state);
  showShadows(state);
}

export async function loadCustomers() {
  const request = ++latestRequest;
  const [overrides, blocks] = await Promise.all([
    attempt(call("GET", "overrides"), []),
    attempt(call("GET", "blocks"), []),
  ]);
  if (request !== latestRequest) return;

  loaded = { overrides, blocks };
  showLists();
  loadUsage(loaded);
}

function showLists() {
  showList("overrides", loaded.overrides, createOverrideRow);
  showList("blocks", loaded.blocks, createBlockRow);
}

function showList(id, { value: entries, error }, createRow) {
  const searchTexts = ({ key, limit, user, address, claim, value }) =>
    [key, limit, user, address, claim && blockedName({ claim, value })];
  syncChildren(byId(id), visible(id, entries, { searchTexts }), {
    key: (entry) => JSON.stringify(entry),
    create: (entry) => ({ element: createRow(entry) }),
  });

  // A list that could not be loaded is not empty.
  byId(`${id}-error`).replaceChildren(error ? notice("error", `The ${id} are unknown: ${error.message}`) : "");
  if (error) byId(`${id}-more`).hidden = true;
}

function createOverrideRow(override) {
  const { key } = override;
  const limit = override.unused ? undefined : findLimit(override.limit);
  const number = formatNumber(numberOf(override));

  const title = limit
    ? [callerLink(key, countedBy(limit)), `: ${number} ${describeUnit(limit)}`]
    : [callerLink(key), ` ${number} `, tag("warn", "no effect: the limit has changed")];
  const detail = `${limit ? titleOf(limit) : override.limit} · ${describeEnd(override)}`;
  return listRow(title, detail, [actionButton(endOverride, { ...override, name: key })]);
}

function createBlockRow(block) {
  const name = blockedName(block);
  const kind = { user: "user", claim: `claim:${block.claim}`, address: "ip" }[blockType(block)];
  const link = callerLink(block.value ?? name, kind, name);
  const detail = `${blockType(block)} · ${describeEnd(block)}`;
  return listRow([link], detail, [actionButton(unblock, { name, targets: [block] })]);
}

// A new state does not fire this event, so these long lists are only filtered when the user does something.
document.addEventListener("redraw", () => {
  if (!loaded || byId("customers-view").hidden) return;
  showLists();
  showUsage();
});
byId("refresh").onclick = loadCustomers;
byId("usage-choice").onchange = () => {
  clearUsage();
  loadCustomers();
};
byId("search-form").onsubmit = (event) => {
  event.preventDefault();
  openCaller(byId("search").value.trim());
};
