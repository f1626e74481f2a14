// Requests to the admin API, and who may send them.

const roles = ["viewer", "operator", "admin"];

/** Reports whether the user may make changes that need a role. Without a token, the port is read-only. */
export const may = (me, role) => role === "viewer" || (me.method !== "open" && roles.indexOf(me.role) >= roles.indexOf(role));

/** Returns the JSON of the response, or throws an error with a human-readable message. */
export async function call(method, path, body) {
  const response = await fetch(path, { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
  if (response.ok && response.headers.get("Content-Type") === "application/json") return response.json();
  throw new Error(await errorText(response));
}

async function errorText(response) {
  if (response.status === 401) return "the session has ended, log in again";
  // Anything else is from a proxy, such as the login form of oauth2-proxy after its session has ended.
  if (response.headers.get("Content-Type") !== "application/problem+json") return `a proxy responded with ${response.status}, reload the page`;
  const { errors } = await response.json();
  return errors.map((e) => [e.field, e.error].filter(Boolean).join(" ")).join("; ");
}
