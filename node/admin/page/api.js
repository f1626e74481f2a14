// Requests to the admin API, and who may send them.

const roles = ["viewer", "operator", "admin"]; // each includes the ones before it

/** Reports whether the user `me`, the response of GET /whoami, may read something that needs the given role. */
export const mayRead = (me, role) => me.method === "open" || roles.indexOf(me.role) >= roles.indexOf(role);

/** Reports whether the user `me` may perform an action that needs the given role. */
export function may(me, role) {
  if (role === "viewer") return true;
  if (me.method === "open") return false; // without an admin token, the port is read-only
  return mayRead(me, role);
}

/** Returns the roles whose actions the user `me` may perform. */
export const allowedRoles = (me) => roles.filter((role) => may(me, role));

/** Waits for a promise, and returns {value}. If it is rejected, it returns the fallback as the value, and the error. */
export async function attempt(promise, fallback) {
  try {
    return { value: await promise };
  } catch (error) {
    return { value: fallback, error };
  }
}

/** Sends a request. It returns the JSON of the response, or throws a readable error whose cause is the response. */
export async function call(method, path, body) {
  const response = await fetch(path, {
    method,
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(body),
  });

  if (response.ok && response.headers.get("Content-Type") === "application/json") return response.json();
  throw new Error(await errorText(response), { cause: response });
}

async function errorText(response) {
  if (response.status === 401) return "the session has ended, log in again";

  // A response of any other type is from a proxy, such as the login form of oauth2-proxy after its session has expired.
  if (response.headers.get("Content-Type") !== "application/problem+json") {
    return `a proxy responded with ${response.status}, reload the page`;
  }

  const { errors } = await response.json();
  return errors.map(({ field, error }) => [field, error].filter(Boolean).join(" ")).join("; ");
}
