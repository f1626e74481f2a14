// Reads bodies with JSON.parse. parseWithProgram in parsers_test.go describes the input and the output.
const fs = require("node:fs");

function describe(value, path) {
  for (const name of path.split(".")) {
    if (value === null) break;
    if (typeof value !== "object" || Array.isArray(value)) return "<no object>";
    value = value[name] ?? null;
  }

  if (value === null) return "";
  if (typeof value === "boolean") return `<${value}>`;
  if (typeof value === "string") return /\p{Surrogate}/u.test(value) ? "<lone surrogate>" : value;
  if (typeof value === "number") return String(value);
  return "<object or array>";
}

function read(line) {
  let document;
  try {
    // Like the json() method of a Request, TextDecoder drops a byte order mark and replaces invalid UTF-8.
    document = JSON.parse(new TextDecoder().decode(Buffer.from(line, "hex")));
  } catch {
    return null;
  }
  return process.argv.slice(2).map((path) => describe(document, path));
}

const lines = fs.readFileSync(0, "utf8").split("\n").slice(0, -1);
console.log(lines.map((line) => JSON.stringify(read(line))).join("\n"));
