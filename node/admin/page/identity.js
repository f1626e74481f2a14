// Who is behind the name of a caller. A limit can count by anything, but a block only knows users and addresses, so
// the page must not treat an org as the user with the same name.
//
// A caller is {name, kinds}. Each kind is something that limits count it by, such as "user", "ip" or "claim:org".
import { call } from "./api.js";
import { plural, shortList } from "./format.js";
import { claimOf, kindInWords } from "./limits.js";

/** Returns the user as which an API key is counted and blocked. */
export const userOf = (apiKey) => `key:${apiKey.name}`;

/** Returns all API keys that contain the words, from all pages of the list. */
export async function loadKeys(words) {
  const keys = [];
  let after = "";
  do {
    const page = await call("GET", `keys?${new URLSearchParams({ search: words, after })}`);
    keys.push(...page.keys);
    after = page.next;
  } while (after);
  return keys;
}

/** Reports whether a limit of this kind counts the requests of an API key under the name. */
export function isKeyOf(apiKey, name, kind) {
  if (kind === "user") return userOf(apiKey) === name;
  return Boolean(claimOf(kind)) && apiKey.claims?.[claimOf(kind)] === name;
}

/**
 * Returns the `targets` that block a caller, each {user} or {address}, and the `coverage`, which says exactly whom that
 * blocks. There are no targets if the caller cannot be blocked.
 */
export function blockTargets({ name, kinds }, keys) {
  const targets = [];
  const sentences = [];

  for (const kind of kinds) {
    const own = keys.filter((apiKey) => isKeyOf(apiKey, name, kind));
    if (kind === "ip") {
      targets.push({ address: name });
      const place = name.includes(":") ? "in the IPv6 network of" : "at the address";
      sentences.push(`This blocks everybody ${place} ${name}, on all routes.`);
    } else if (kind === "user") {
      targets.push({ user: name });
      sentences.push(`This blocks the user ${name}, on all routes with authentication.`);
    } else if (own.length > 0) {
      const names = shortList(own.map((apiKey) => apiKey.name));
      targets.push(...own.map((apiKey) => ({ user: userOf(apiKey) })));
      sentences.push(
        `This blocks ${plural(own.length, "API key")} of the ${kindInWords(kind)} ${name}: ${names}.`,
        "It does not block users with a JWT, or keys that are created later.",
      );
    }
  }
  return { targets, coverage: sentences.join(" ") };
}

/** Returns the user or the address of a block. A single IPv4 address is written without /32, as limits write it. */
export const blockedName = ({ user, address }) => user ?? address.replace(/^([\d.]+)\/32$/, "$1");

/** Returns the same text for a target and for its entry in the list of blocks. */
export const blockID = (block) => `${block.user ? "user" : "address"} ${blockedName(block)}`;

/** Says how much of a caller is blocked, or returns "". `blocks` are the entries for its targets. */
export function describeBlocked(name, targets, blocks) {
  if (blocks.length === 0) return "";

  const isItself = (target) => blockedName(target) === name;
  if (targets.every(isItself)) return "blocked";
  return `${blocks.length} of ${plural(targets.length, targets.some(isItself) ? "user" : "key")} blocked`;
}
