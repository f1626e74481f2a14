// The actions that belong to no list. form.js describes their fields.
import { call } from "./api.js";
import { outcome, parsePairs } from "./form.js";
import { count } from "./format.js";

export const explain = {
  name: "explain",
  label: "Explain a request",
  role: "viewer",
  form: ({ method = "GET", url, ip, claims } = {}) => ({
    title: "Explain a request",
    about: "Shows what the running configuration does with a request. Nothing is sent to an upstream.",
    fields: [
      { name: "method", label: "Method", value: method, required: "" },
      { name: "url", label: "URL", value: url, placeholder: "https://example.com/orders", required: "", autofocus: "" },
      { name: "ip", label: "Client address", value: ip, placeholder: "optional" },
      { name: "headers", label: "Headers, one per line", rows: 2, placeholder: "Accept: application/json" },
      { name: "body", label: "Body", rows: 2, placeholder: '{"model": "small"}' },
      { name: "claims", label: "Claims of a valid token", value: claims, rows: 2, placeholder: "sub=ann" },
    ],
    buttons: [{ label: "Explain", run: explainRequest }],
  }),
};

async function explainRequest(values) {
  const request = { ...values, headers: parsePairs(values.headers, ":"), claims: parsePairs(values.claims, "=") };
  const result = await call("POST", "route", request);
  return outcome(result.text);
}

export const revoke = {
  name: "revoke",
  label: "Revoke tokens",
  role: "operator",
  style: "danger",
  form: () => ({
    title: "Revoke tokens?",
    about: "All nodes refuse one token, or all tokens issued to a user so far. A new token works again.",
    fields: [
      { name: "by", label: "Select by", options: [["user", "user"], ["jti", "token ID (jti)"]] },
      { name: "value", label: "User or token ID", required: "", autofocus: "" },
    ],
    buttons: [
      { label: "Revoke", run: addRevocation },
      { label: "Delete the revocation", run: deleteRevocation },
    ],
  }),
};

async function addRevocation({ by, value }) {
  return outcome(`Revoked ${value}.`, await call("POST", "auth/revocations", { [by]: value }));
}

async function deleteRevocation({ by, value }) {
  return outcome(`${value} is no longer revoked.`, await call("DELETE", "auth/revocations", { [by]: value }));
}

export const purge = {
  name: "purge",
  label: "Purge the cache",
  role: "operator",
  style: "danger",
  form: () => ({
    title: "Purge the cache?",
    about: "All nodes remove the stored responses, so the upstreams get these requests until the cache has refilled.",
    fields: [
      {
        name: "by",
        label: "Select by",
        options: [["path", "path"], ["route", "route"], ["tag", "tag"], ["all", "nothing: purge everything"]],
      },
      { name: "value", label: "Path, route or tag", placeholder: "/items/*", autofocus: "" },
    ],
    buttons: [{ label: "Purge", run: purgeCache }],
  }),
};

async function purgeCache({ by, value }) {
  const body = by === "all" ? { all: true } : { [by]: value };
  const result = await call("POST", "cache/purge", body);
  return outcome(`Purged. URLs on this node: ${count(result.removed_here)}.`, result);
}
