"use strict";

// This script starts Swagger UI on /docs. Selecting another API reloads the page. That way, the page's
// Content-Security-Policy names only the hosts of that API, and no token or broken document carries over to the next.
const element = (id) => document.getElementById(id);
const say = (text) => { element("message").textContent = text; };
const fail = (error) => say(`Cannot load the description of this API. ${error.message}`);
const queryOf = (api) => "?" + new URLSearchParams({ api });

// A proxy may publish the gateway below a prefix, such as /api. Without one, prefix is "".
const prefix = new URL("..", document.currentScript.src).pathname.slice(0, -1);
const root = location.origin + prefix;

async function start() {
  const index = await readJSON(await fetch(root + "/openapi.json?index"));
  const api = new URLSearchParams(location.search).get("api");
  if (!api) {
    return index.apis.length ? location.replace(queryOf(index.apis[0]) + location.hash) : say("There are no APIs.");
  }
  element("api").append(...index.apis.map((name) => new Option(name, name)));
  element("api").value = api;
  element("api").addEventListener("change", (event) => location.assign(queryOf(event.target.value)));
  element("login").addEventListener("submit", (event) => {
    event.preventDefault();
    show(api, index, element("token").value.trim().replace(/^Bearer /i, "")).catch(fail);
  });
  await show(api, index, "");
}

async function readJSON(response) {
  if (response.ok) return response.json();
  const problem = await response.json().catch(() => ({}));
  const id = problem.request_id ? ` The log of the gateway has the cause, with the ID ${problem.request_id}.` : "";
  throw new Error((problem.title ?? `The status is ${response.status}.`) + id);
}

// completeServers adds the port and the prefix of this page to the servers of a document. The gateway knows neither.
function completeServers(spec) {
  const port = location.port ? ":" + location.port : "";
  if (spec.host) spec.host += port;
  if (spec.swagger && prefix) spec.basePath = prefix;
  for (const server of spec.servers ?? []) {
    server.url = server.url.startsWith("//") ? server.url + port + prefix : root;
  }
}

// show loads the OpenAPI document of an API and renders it. If the document needs credentials, it shows the login form
// instead. token is what the reader has entered there, or "".
async function show(api, index, token) {
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const response = await fetch(root + "/openapi.json" + queryOf(api), { headers, redirect: "manual" });
  if (response.type === "opaqueredirect") return say("Log in to this application, and then reload the page.");
  if (response.status === 401) {
    element("login").hidden = false;
    return say(token ? "The token or API key was refused." : "This API is shown only to authorized users.");
  }
  const spec = await readJSON(response);
  element("login").hidden = true;
  say(index.try_it_out ? "" : "This is the admin port, so the page cannot send requests to the API.");
  if (index.try_it_out) completeServers(spec);
  const ui = SwaggerUIBundle({
    spec, dom_id: "#swagger-ui", deepLinking: true, validatorUrl: null,
    ...(index.try_it_out ? {} : { supportedSubmitMethods: [] }),
  });
  // Reuse the token for "Try it out" requests. Swagger 2.0 has no bearer scheme, so it needs the whole header value.
  if (token) {
    const accepts = (scheme) => spec.security?.some((requirement) => scheme in requirement);
    const scheme = ["bearer", "apiKey", "apiKeyInQuery"].find(accepts);
    ui.preauthorizeApiKey(scheme, spec.swagger && scheme === "bearer" ? headers.Authorization : token);
  }
}

start().catch(fail);
