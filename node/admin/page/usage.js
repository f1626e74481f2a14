// The heaviest callers of a quota. Each list scans Redis, so it is loaded only on a click, and never on a timer.
import { call, mayRead } from "./api.js";
import { openCaller } from "./caller.js";
import { attribute, bar, button, byId, el, syncChildren, text } from "./dom.js";
import { allowance, clock, count, plural } from "./format.js";
import { allLimits } from "./plans.js";

const periodLabels = {
  day: { current: "Today", previous: "Yesterday" },
  week: { current: "This week", previous: "Last week" },
  month: { current: "This month", previous: "Last month" },
};

const periodButtons = document.querySelectorAll("#usage-choice [data-period]");
let quotas = new Map(); // by name
let latestRequest = 0; // the number of the request whose response is to be shown

export function showUsage(state, me) {
  // Quotas with the same name share their buckets, so each name is listed once.
  const found = allLimits(state).filter((limit) => limit.kind === "quota");
  quotas = new Map(found.map((quota) => [quota.label, quota]));

  byId("usage-section").hidden = quotas.size === 0;
  byId("usage-link").hidden = quotas.size === 0;
  byId("usage-choice").hidden = !mayRead(me, "operator");
  byId("usage-denied").hidden = mayRead(me, "operator");

  syncChildren(byId("usage-quota"), [...quotas.values()], {
    key: (quota) => quota.label,
    create: (quota) => ({ element: el("option", { value: quota.label }) }),
    update: (row, quota) => {
      text(row.element, quota.name || `${quota.owner}: ${quota.key_by} per ${quota.per}`);
      attribute(row.element, "title", allowance(quota));
    },
  });
  labelPeriods();
}

function labelPeriods() {
  const labels = periodLabels[quotas.get(byId("usage-quota").value)?.per] ?? periodLabels.month;
  for (const periodButton of periodButtons) text(periodButton, labels[periodButton.dataset.period]);
}

/** Removes the list, and marks the button of a period as pressed. A response that is still to come is ignored. */
function reset(period) {
  latestRequest++;
  byId("usage").replaceChildren();
  byId("usage-footer").hidden = true;
  for (const periodButton of periodButtons) {
    attribute(periodButton, "aria-pressed", periodButton.dataset.period === period);
  }
}

async function load(period) {
  reset(period);
  showFooter("Reading from Redis…");

  const request = latestRequest;
  const path = `limits/${encodeURIComponent(byId("usage-quota").value)}/usage`;
  try {
    const usage = await call("GET", `${path}?period=${period}&top=10`);
    if (request === latestRequest) showList(usage, path);
  } catch (error) {
    if (request === latestRequest) showFooter(el("span", { class: "status error" }, `▲ ${error.message}`));
  }
}

function showFooter(...children) {
  byId("usage-footer").replaceChildren(...children);
  byId("usage-footer").hidden = false;
}

function showList(usage, path) {
  byId("usage").replaceChildren(...usage.callers.map((caller) => createRow(caller, usage.callers[0].used)));

  const callers = plural(usage.callers.length, "caller");
  const summary = [
    usage.provisional ? `${usage.period}, provisional` : usage.period,
    usage.more ? `the heaviest ${callers}` : callers,
    `counting since ${new Date(usage.counting_since).toLocaleString()}`,
    `read at ${clock(Date.now())}`,
  ];

  // Ask for the period by its name, because "current" may be another one by the time of the click.
  const download = el("a", {
    href: `${path}?period=${usage.period}&top=all&format=csv`,
    download: `usage-${usage.limit}-${usage.period}${usage.provisional ? "-provisional" : ""}.csv`,
  }, "Download all as CSV");

  const warning = usage.warning ? el("span", { class: "status warn" }, `▲ ${usage.warning}`) : "";
  showFooter(el("span", {}, summary.join(" · ")), download, warning);
}

function createRow(caller, highest) {
  // A key that the node has hashed or quoted is not the name of a bucket, so a lookup would find nothing.
  const canLookUp = !/^"|(^|,)(hash|sha256):/.test(caller.key);
  const name = caller.key || "all callers together";
  const label = canLookUp && caller.key ? button(name, { onclick: () => openCaller(name), className: "plain" }) : name;

  return el("li", {},
    el("span", {}, label, caller.anonymous ? el("small", {}, " anonymous") : ""),
    bar(caller.used / highest),
    el("span", { class: "number" }, count(caller.used)),
  );
}

for (const periodButton of periodButtons) periodButton.onclick = () => load(periodButton.dataset.period);
byId("usage-quota").onchange = () => {
  labelPeriods();
  reset(null);
};
