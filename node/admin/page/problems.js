// What is wrong now. The node makes the list, so that gateway status says the same. Notes follow it; they are not red.
import { attribute, button, byId, each, el, text } from "./dom.js";
import { count, plural } from "./format.js";
import { redraw, setFilter } from "./lists.js";
import { openRoute } from "./route.js";

const sections = { node: "nodes", redis: "nodes", config: "nodes", backend: "breakers", breaker: "breakers", overload: "overload" };
const expanded = new Set(); // kinds

export function problems(state) {
  const all = state.problems;
  attribute(byId("health"), "class", all.length > 0 ? "health error" : "health ok");
  text(byId("health-title"), all.length > 0 ? `▲ ${plural(all.length, "problem")}`
    : `● No problems: ${plural(state.members.length, "node")}, ${plural(state.routes.length, "route")}`);
  each(byId("problems"), rows([...all, ...state.notes.map((p) => ({ ...p, kind: "note" }))]), (p) => `${p.kind} ${p.subject} ${p.position}`, row, (li, p) => {
    const [, subject, cause, more] = li.children;
    text(subject, p.text[0].toUpperCase() + p.text.slice(1));
    subject.onclick = () => goTo(p, state);
    text(cause, p.cause ?? "");
    attribute(cause, "title", p.cause ?? null);
    more.hidden = p.more === 0;
    text(more, expanded.has(p.kind) ? "Collapse" : `+${count(p.more)} more`);
  });
}

/** Shortens the list so that the first screen has every kind of problem, however many backends are down. */
function rows(all) {
  const groups = [...Map.groupBy(all, (p) => p.kind).values()];
  const room = matchMedia("(max-width: 920px)").matches ? 5 : 9;
  let perKind = room;
  while (perKind > 1 && groups.flatMap((group) => group.slice(0, perKind)).length > room) perKind--;
  return groups.flatMap((group) => group.slice(0, expanded.has(group[0].kind) ? undefined : perKind)
    .map((p, position) => ({ ...p, position, more: position === perKind - 1 ? group.length - perKind : 0 })));
}

function row({ kind }) {
  const toggle = () => {
    if (!expanded.delete(kind)) expanded.add(kind);
    redraw();
  };
  return el("li", { "data-kind": kind }, el("span", { class: "kind" }, kind), button("", null, "plain"), el("span", { class: "cause" }), button("", toggle, "toggle"));
}

function goTo(p, state) {
  if (p.kind === "route" || p.kind === "note") return openRoute(state.routes.findIndex((r) => r.route === p.subject));
  if (sections[p.kind] === "breakers") setFilter(p.subject);
  byId(sections[p.kind] ? `${sections[p.kind]}-title` : "summary").scrollIntoView();
}
