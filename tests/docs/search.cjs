// Runs the search worker of a built site, as a browser would. Usage: node search.cjs SITE QUERY...
// Prints a JSON object that maps each query to the pages found, best first.
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

const [site, ...queries] = process.argv.slice(2);
const workers = path.join(site, "assets", "javascripts", "workers");
const worker = fs.readdirSync(workers).find((name) => /^search\..*\.js$/.test(name));
const [SETUP, QUERY] = [0, 2]; // the worker's message types

let receive, reply;
const scope = { console, addEventListener: (_, listener) => (receive = listener), postMessage: (sent) => reply(sent) };
Object.assign(scope, { self: scope, importScripts: () => {} });
vm.runInNewContext(fs.readFileSync(path.join(workers, worker), "utf8"), scope);

function send(type, data) {
  return new Promise((resolve) => {
    reply = resolve;
    receive({ data: { type, data } });
  });
}

async function main() {
  const index = JSON.parse(fs.readFileSync(path.join(site, "search", "search_index.json"), "utf8"));
  await send(SETUP, { ...index, options: { suggest: false } });
  const found = {};
  for (const query of queries) {
    const { data } = await send(QUERY, query);
    found[query] = data.items.map(([best]) => best.location.split("#")[0]);
  }
  console.log(JSON.stringify(found));
}

main();
