// The table of routes with their limits.
import { attribute, button, byId, cell, el, rowHeader, syncChildren, text } from "./dom.js";
import { percent } from "./format.js";
import { describeLimit } from "./limits.js";
import { updateLoad, visibleByLoad } from "./load.js";
import { accessRules, openRoute } from "./route.js";
import { isDown, upstreamNames } from "./upstreams.js";

export function showRoutes(state) {
  const routes = state.routes.map((route, index) => ({ ...route, index }));
  const shown = visibleByLoad("routes", routes, { name: (route) => route.route, searchTexts, rank });

  syncChildren(byId("routes"), [...shown, ...pseudoRoutes(state)], {
    key: (route) => `${route.index} ${route.route}`,
    create: createRow,
    update: updateRow,
  });
}

/**
 * Returns a sort key that puts the routes with the worst problems first. A backend that is down only counts for routes
 * with recent requests. The other routes need no row, because the backend's own row already names its routes.
 */
function rank(route) {
  if (isFailing(route)) return -3;
  if (route.failing === "4xx") return -1;
  if (route.recent && route.backends.some(isDown)) return -2;
  return 0;
}

/** Reports whether the route is a problem. Other 4xx than 499, with which clients give up, are only worth a note. */
const isFailing = (route) => route.failing === "5xx" || route.failing === "499";

function searchTexts(route) {
  return [
    route.route,
    `routes[${route.index}]`,
    route.paths,
    route.hosts,
    route.methods,
    upstreamNames(route),
    route.backends.map((backend) => backend.backend),
    accessRules(route),
    route.failing,
  ];
}

/**
 * Returns the rows below the routes: the requests without a route, and the limits that apply across all routes. They
 * have the form of a route, but no index.
 */
function pseudoRoutes(state) {
  const defaults = { upstreams: [], backends: [], methods: [], limits: [], rps: null };

  const rows = [{ ...defaults, route: "unmatched", note: "requests without a route", ...state.unmatched }];
  if (state.global_rate_limit.length > 0) {
    rows.push({ ...defaults, route: "all routes", limits: state.global_rate_limit });
  }
  return rows;
}

const isPseudoRoute = (route) => route.index === undefined;

function createRow(route) {
  const parts = {
    warning: el("span", { class: "badge warn" }),
    about: el("small"),
    rps: cell("Requests/s", "number"),
    mean: cell("Mean"),
    clientErrors: cell("4xx", "number"),
    serverErrors: cell("5xx", "number"),
    limits: cell("Limits", "limits"),
  };
  const name = isPseudoRoute(route)
    ? el("span", {}, route.route)
    : button(route.route, { onclick: () => openRoute(route.index), className: "plain" });

  const element = el("tr", { role: "row", "data-route": route.route },
    rowHeader("Route", name, " ", parts.warning, " ", parts.about),
    parts.rps,
    parts.mean,
    parts.clientErrors,
    parts.serverErrors,
    parts.limits,
  );
  return { element, ...parts };
}

function updateRow(row, route) {
  attribute(row.element, "class", rowClass(route));
  text(row.about, describeRoute(route));
  text(row.warning, route.backends.some(isDown) ? "▲ backend down" : "");

  updateLoad(row, route);
  updateErrorShare(row.clientErrors, route, { errors: route.recent?.responses_4xx, severity: "warn" });
  updateErrorShare(row.serverErrors, route, { errors: route.recent?.errors_5xx, severity: "error" });

  text(row.limits, route.limits.map(describeLimit).join("\n"));
}

function rowClass(route) {
  if (isFailing(route)) return "down";
  return isPseudoRoute(route) ? "shared" : null;
}

function describeRoute(route) {
  const phrases = [route.note];
  if (route.upstreams.length > 0) phrases.push(`to ${upstreamNames(route).join(", ")}`);
  phrases.push(route.methods.join(" "), ...accessRules(route));
  if (route.rps > 0 && route.cache_hit_ratio !== undefined) {
    phrases.push(`${percent(route.cache_hit_ratio)} from the cache`);
  }
  return phrases.filter(Boolean).join(" · ");
}

/** Shows a number of errors as a share of the route's recent requests. */
function updateErrorShare(td, route, { errors, severity }) {
  text(td, describeErrorShare(route, errors));
  attribute(td, "class", errors > 0 ? `number ${severity}` : "number none");
}

function describeErrorShare(route, errors) {
  if (route.rps === null) return "";
  if (!errors) return "–";

  const share = errors / route.recent.requests;
  return share < 0.01 ? "< 1 %" : percent(share);
}
