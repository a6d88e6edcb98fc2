// Registers, watches and removes a service with npm's `consul`. The argument is the port of Consul's API.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const Consul = require("consul");

async function main() {
  const consul = new Consul({ host: "127.0.0.1", port: Number(process.argv[2]) });
  const watch = consul.watch({ method: consul.health.service, options: { service: "node-app", passing: true } });
  const after = async (change) => {
    const [[entries]] = await Promise.all([once(watch, "change"), change()]);
    return entries.map((entry) => entry.Service.ID);
  };
  assert.deepEqual(await after(() => {}), []);
  await consul.agent.service.register({ name: "node-app", id: "node:1", port: 3000, tags: ["js"], check: { ttl: "1m" } });
  assert.deepEqual(await after(() => consul.agent.check.pass("service:node:1")), ["node:1"]);
  assert.deepEqual((await consul.catalog.service.list())["node-app"], ["js"]);
  assert.deepEqual(await after(() => consul.agent.service.maintenance({ id: "node:1", enable: true })), []);
  assert.deepEqual(await after(() => consul.agent.service.maintenance({ id: "node:1", enable: false })), ["node:1"]);
  assert.deepEqual(await after(() => consul.agent.service.deregister("node:1")), []);
  watch.end();
  console.log("done");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
