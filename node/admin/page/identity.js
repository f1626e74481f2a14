// Who is behind the name of a caller. A limit can count by anything, and a block names a user, a claim or an
// address, so the page must not treat an org as the user with the same name.
//
// A caller is {name, kinds}. Each kind is something that limits count it by, such as "user", "ip" or "claim:org".
import { call } from "./api.js";
import { plural } from "./format.js";
import { claimOf } from "./limits.js";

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
 * Returns the `targets` that block a caller, each {user}, {address} or {claim, value}, and the `coverage`, which says
 * exactly whom that blocks. There are no targets if the caller cannot be blocked.
 */
export function blockTargets({ name, kinds }) {
  const targets = [];
  const sentences = [];

  for (const kind of kinds) {
    const claim = claimOf(kind);
    if (kind === "ip") {
      targets.push({ address: name });
      const place = name.includes(":") ? "in the IPv6 network of" : "at the address";
      sentences.push(`This blocks everybody ${place} ${name}, on all routes.`);
    } else if (kind === "user") {
      targets.push({ user: name });
      sentences.push(`This blocks the user ${name}, on all routes with authentication.`);
    } else if (claim) {
      targets.push({ claim, value: name });
      sentences.push(`This blocks everybody whose claim ${claim} is ${name}, also new users and API keys.`);
    }
  }
  return { targets, coverage: sentences.join(" ") };
}

/** Returns whom a block names, such as ann or org=acme. A single IPv4 address has no /32, as in limits. */
export function blockedName({ user, address, claim, value }) {
  if (claim) return `${claim}=${value}`;
  return user ?? address.replace(/^([\d.]+)\/32$/, "$1");
}

/** Returns what a block selects by: "user", "claim" or "address". */
export const blockType = (block) => ["user", "claim", "address"].find((field) => block[field]);

/** Returns the same text for a target and for its entry in the list of blocks. */
export const blockID = (block) => JSON.stringify([blockType(block), block.claim, blockedName(block)]);

/** Says how much of a caller with its `keys` is blocked, or returns "". `blocked` is a Set of results of blockID. */
export function describeBlocked(caller, blocked) {
  const isBlocked = (target) => blocked.has(blockID(target));
  if (blockTargets(caller).targets.some(isBlocked)) return "blocked";

  const blockedKeys = caller.keys.filter((apiKey) => isBlocked({ user: userOf(apiKey) }));
  return blockedKeys.length > 0 ? `${blockedKeys.length} of ${plural(caller.keys.length, "key")} blocked` : "";
}
