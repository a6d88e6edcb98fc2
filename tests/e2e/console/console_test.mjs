// Browser test of the web console against a three-member cluster. Checks that each page shows the cluster's data, that its
// actions work, that user-supplied text is escaped, and that a killed member is reported. console_test.py sets the environment.
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { chromium } from "playwright-core";

import { checkTree } from "./tree_test.mjs";

const { QUORATE, CHROMIUM, WORK, PICTURES, MEMBER_PIDS, CONSOLE, OLD_CONSOLE, OLD_ADMIN } = process.env;
const XSS_PAYLOAD = "<img src=x onerror=document.title=666>";
const POD = "checkout-7d9f8b6c5d-x2k9p";
const CHILDREN = Number(process.env.CHILDREN ?? 30_000);
const members = JSON.parse(MEMBER_PIDS);
const processes = [];
// Kill all child processes on exit, whatever the cause.
process.on("exit", () => processes.forEach((started) => started.kill("SIGKILL")));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

function start(program, ...args) {
  // Lock holders run `cat`, which exits when this process closes its stdin.
  const started = spawn(program, args.map(String), { stdio: ["pipe", "ignore", "inherit"] });
  processes.push(started);
  return started;
}

function quorate(args, input) {
  const done = spawnSync(QUORATE, args, { input, encoding: "utf8", timeout: 90_000 });
  assert.equal(done.status, 0, `quorate ${args.join(" ")}: ${done.stderr}`);
  return done.stdout;
}

/** Polls until `condition` holds, for at most 60 s. This blocks the event loop, so a signal could not interrupt it. */
function pollUntil(what, condition) {
  const deadline = performance.now() + 60_000;
  while (!condition()) assert.ok(performance.now() < deadline, `timed out after 60 s waiting until ${what}`);
}

/** Creates the nodes, services, locks and election that the pages display. */
function populate() {
  quorate(["create", "/config"]);
  quorate(["create", "/config/billing", '{"retries": 3, "limit": 12345678901234567890, "regions": ["eu-1", "us-2"], "empty": {}}']);
  quorate(["create", `/${XSS_PAYLOAD}`, XSS_PAYLOAD]);
  writeFileSync(join(WORK, "bytes"), Buffer.from([0, 1, 2, 253, 254, 255, 65]));
  quorate(["create", "/config/key", `@${join(WORK, "bytes")}`]);
  quorate(["create", "/config/plain", "one"]);
  ["1s", "2s"].forEach((value) => quorate(["config", "put", "orders.timeout", value]));
  quorate(["create", "/many"]);
  for (let first = 0; first < CHILDREN; first += 10_000) {
    const names = Array.from({ length: 10_000 }, (_, index) => String(first + index).padStart(6, "0"));
    quorate(["txn", "-"], names.map((name) => `create /many/${name}`).join("\n"));
  }
  const service = (service, id, ...more) => quorate(["service", "register", service, id, "--persistent", ...more]);
  service("billing", "billing-1", "--port", "8081", "--zone", "eu-1a", "--weight", "2", "--meta", `owner=${XSS_PAYLOAD}`);
  service("billing", "billing-2", "--port", "8082", "--zone", "eu-1b");
  service("search", "search-1", "--port", "8083", "--zone", "eu-1a");
  for (const [id, zone, tag] of [[POD, "eu-central-1a", "canary"], ["checkout-5c8b7d6f94-q7m2z", "eu-central-1b", "stable"], ["c-3", "eu-central-1b", "stable"]]) {
    service("shop/checkout", id, "--address", "10.244.118.203", "--port", "8080", "--zone", zone, "--tag", tag);
  }
  quorate(["service", "maintenance", "shop/checkout", "c-3"]);
  quorate(["create", "/locks"]);
  quorate(["create", "/locks/nightly-report"]);
  // Start the contenders one at a time, so that they queue in this order.
  const hold = (who) => start(QUORATE, "lock", "/locks/nightly-report", "--data", who, "--", "cat");
  hold("ann at worker-7");
  const waitForContenders = (number) => {
    const contenders = () => JSON.parse(quorate(["ls", "/locks/nightly-report", "-o", "json"])).children.length;
    pollUntil(`the lock has ${number} contenders`, () => contenders() >= number);
  };
  waitForContenders(1);
  hold(XSS_PAYLOAD);
  waitForContenders(2);
  start(QUORATE, "elect", "/elections/scheduler", "--data", "scheduler-2", "--", "cat");
}

async function checkPages(browser) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 } });
  const page = await context.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(String(error)));
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  const externalRequests = [];
  page.on("request", (request) => request.url().startsWith(`http://${CONSOLE}/`) || request.url().startsWith("data:") || externalRequests.push(request.url()));
  const open = async (route, ...expected) => {
    await page.goto(`http://${CONSOLE}/#/${route}`);
    // The tree stays in place, so its previews can show the expected text before the node is selected.
    if (/^tree\/./.test(route)) await page.getByRole("heading", { name: route.slice("tree".length), exact: true }).waitFor();
    for (const text of expected) await page.getByText(text, { exact: false }).first().waitFor({ timeout: 10_000 });
  };
  const screenshot = async (name) => {
    if (PICTURES === undefined) return;
    mkdirSync(PICTURES, { recursive: true });
    await page.evaluate(() => scrollTo(0, 0));
    for (const [kind, colorScheme, width] of [["light", "light", 1280], ["dark", "dark", 1280], ["narrow", "light", 390]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 860 });
      await page.screenshot({ path: join(PICTURES, `${name}-${kind}.png`), fullPage: true });
    }
    await page.emulateMedia({ colorScheme: "light" });
    await page.setViewportSize({ width: 1280, height: 860 });
  };

  await open("cluster", "3 of 3 members are reachable");
  const labels = async (title, axis) => (await page.locator("figure", { hasText: title }).locator(`${axis} span`).allTextContents()).join("|");
  assert.match(await labels("Transactions", ".value-axis"), /^[\d.K]+\/s\|[\d.K]+\/s\|0\/s$/);
  assert.match(await labels("Write latency", ".value-axis"), /^[\d.K]+ ms\|[\d.K]+ ms\|0 ms$/);
  assert.match(await labels("Transactions", ".time-axis"), /^−\d+ min\|−\d min\|now$/);
  await screenshot("cluster");

  await open("tree/", "config", XSS_PAYLOAD);
  await screenshot("tree");
  await page.getByRole("button", { name: "Measure sizes" }).click();
  await page.getByText(/nodes below this one\.$/).waitFor();
  const largest = page.locator("section", { hasText: "Largest subtrees" }).last();
  assert.match(await largest.getByRole("row", { name: "many" }).textContent(), new RegExp(`${(CHILDREN + 1).toLocaleString("en")}$`));
  await largest.getByRole("link", { name: XSS_PAYLOAD }).waitFor();
  await screenshot("sizes");
  await page.getByRole("link", { name: XSS_PAYLOAD }).first().click();
  await page.getByRole("heading", { name: `/${XSS_PAYLOAD}` }).waitFor();
  assert.equal(await page.locator("pre").textContent(), XSS_PAYLOAD);
  await open("tree/config/billing", '"retries": 3');
  assert.match(await page.locator("pre").textContent(), /"limit": 12345678901234567890,\n/);
  await page.getByRole("button", { name: "Text" }).click();
  assert.match(await page.locator("pre").textContent(), /^\{"retries": 3, /);
  await screenshot("node");
  await open("tree/config/key", "00 01 02 fd fe ff 41");

  await open("services", "billing", "search");
  await screenshot("services");
  await page.getByRole("link", { name: "billing" }).click();
  await page.getByText("eu-1b").first().waitFor();
  await page.locator("summary").first().click();
  await page.getByText(XSS_PAYLOAD).waitFor();
  await screenshot("service");

  await open("services/shop/checkout", POD);
  assert.equal(await page.locator("table", { hasText: "10.244.118.203" }).count(), 1, "all zones share their columns");
  assert.match(await page.getByRole("row", { name: "c-3" }).first().textContent(), /no traffic \(health\)/);
  await screenshot("instances");
  const instances = page.locator("tbody tr", { hasText: "10.244.118.203" });
  await page.getByLabel("Tag").fill("stable");
  await page.keyboard.press("Enter");
  await instances.filter({ hasText: POD }).waitFor({ state: "detached" });
  await page.getByLabel("Status").selectOption("maintenance");
  await instances.filter({ hasText: "q7m2z" }).waitFor({ state: "detached" });
  await instances.filter({ hasText: "c-3" }).waitFor();

  await open("locks", "ann at worker-7", XSS_PAYLOAD, "scheduler-2", "quorate@");
  await screenshot("locks");
  // The list must include sessions on other members, even if this member is not the leader.
  await open("sessions", "3 total");
  const rows = page.locator("tbody tr");
  await page.getByText(/ ago$/).nth(2).waitFor();
  for (const row of await rows.allInnerTexts()) assert.match(row, /127\.0\.0\.1.*quorate@.* ago/s);
  await screenshot("sessions");
  const writer = start("sh", "-c", 'while "$0" set "$1" "$2"; do :; done', QUORATE, `/${XSS_PAYLOAD}`, XSS_PAYLOAD);
  await open("activity", "there was no leader at startup");
  await page.getByRole("cell", { name: `/${XSS_PAYLOAD}` }).waitFor();
  writer.kill("SIGKILL");
  assert.notEqual(await page.locator("#cluster-name").textContent(), "");
  await screenshot("activity");
  await open("tree/nothing", "/nothing");
  assert.deepEqual([errors.filter((error) => !error.includes("404")), externalRequests], [[], []]);
  assert.equal(await page.locator("img").count(), 0);

  await change(page, open, screenshot);
  await checkTree({ page, open, screenshot, quorate, markup: XSS_PAYLOAD, children: CHILDREN });
  assert.deepEqual(errors.filter((error) => !/40[39]/.test(error)), errors.filter((error) => error.includes("404")));

  await open("cluster", "3 of 3 members are reachable");
  process.kill(members[2], "SIGKILL");
  await page.getByText("member 3 does not respond").waitFor({ timeout: 15_000 });
  await screenshot("cluster-degraded");
  await open("config", "orders.timeout");
  process.kill(members[1], "SIGKILL");
  await page.getByText(/^Not current.*quorum/).waitFor();
  process.kill(members[0], "SIGKILL");
  await page.getByText("This member is unreachable.").waitFor({ timeout: 15_000 });
  await context.close();
}

/** Finishes the upgrade of a cluster from an earlier release. The request is rejected until the user is granted the admin role. */
async function upgrade(browser) {
  const grant = (role) => quorate(["--endpoints", OLD_ADMIN, "--timeout", "60s", "role", "grant", role, "ip:127.0.0.1"]);
  const page = await (await browser.newContext()).newPage();
  await page.goto(`http://${OLD_CONSOLE}/`);
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  await page.getByRole("link", { name: "Cluster" }).click();
  await page.getByText("this operation needs the role reader").waitFor();
  await page.getByText("You are ip:127.0.0.1").waitFor();
  grant("reader");
  await page.getByText("members are reachable").waitFor();
  if (!JSON.parse(process.env.CAN_UPGRADE)) return page.close();
  const dialog = page.getByRole("dialog");
  const finish = async () => {
    await page.getByRole("button", { name: "Upgrade cluster version" }).click();
    await dialog.getByRole("button", { name: "Upgrade" }).click();
  };
  await page.getByRole("button", { name: "Upgrade cluster version" }).click();
  await dialog.locator(".error", { hasText: "this operation needs the role admin" }).waitFor();
  await page.keyboard.press("Escape");
  grant("admin");
  await finish();
  await dialog.waitFor({ state: "detached", timeout: 10_000 });
  await page.getByRole("button", { name: "Upgrade cluster version" }).waitFor({ state: "detached", timeout: 10_000 });
  await page.close();
}

/** Exercises the console's write actions through their visible labels. */
async function change(page, open, screenshot) {
  const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const dialog = page.getByRole("dialog");
  const done = () => dialog.waitFor({ state: "detached", timeout: 10_000 });
  const value = (path) => quorate(["get", path]).trim();

  // A concurrent write makes the first save fail, even after the page behind the dialog has shown the new value.
  await open("tree/config/plain", "one");
  await press("Edit value");
  await dialog.getByLabel("New value").waitFor();
  quorate(["set", "/config/plain", "two"]);
  await page.locator("pre", { hasText: "two" }).waitFor();
  await dialog.getByLabel("New value").fill("three");
  await dialog.locator(".added", { hasText: "three" }).waitFor();
  await press("Save");
  await dialog.getByText("conflict with a concurrent change").waitFor();
  await screenshot("change");
  await press("Save");
  await done();
  assert.equal(value("/config/plain"), "three");
  await page.locator("summary", { hasText: "History" }).click();
  await page.locator(".history .removed", { hasText: "two" }).waitFor();
  await screenshot("history");
  await page.getByRole("button", { name: /^Restore the value from/ }).last().click();
  await press("Restore");
  await done();
  assert.equal(value("/config/plain"), "one");

  quorate(["create", "/config/crlf", "a=1\r\nb=2\r\n"]);
  await open("tree/config/crlf", "a=1");
  await press("Edit value");
  await dialog.getByLabel("New value").fill("a=1\nb=3\n");
  await press("Save");
  await done();
  assert.equal(value("/config/crlf"), "a=1\r\nb=3");

  await open("tree/config", "children");
  await press("New node");
  await dialog.getByLabel("Name").fill("new");
  await dialog.getByLabel("Value").fill(XSS_PAYLOAD);
  await press("Create");
  await done();
  assert.equal(value("/config/new"), XSS_PAYLOAD);
  await page.getByLabel("Search subtree").fill("ONERROR");
  await page.keyboard.press("Enter");
  await page.getByText(/^1 found in \d+ nodes\. Binary values that were searched only as raw bytes: 1\.$/).waitFor();
  await screenshot("search");
  await open("tree/config/new", XSS_PAYLOAD);
  await press("Delete");
  await dialog.getByRole("button", { name: "Delete" }).click();
  await done();
  await page.waitForURL(/#\/tree\/config$/);

  // Importing an export restores a node that was deleted in between.
  await open("tree/config", "children");
  const [saved] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Export" }).click()]);
  quorate(["delete", "/config/plain"]);
  await press("Import");
  await dialog.getByLabel("File").setInputFiles(await saved.path());
  await dialog.getByText("1 to create, 0 to update").waitFor();
  await dialog.getByRole("button", { name: "Import" }).click();
  await done();
  assert.equal(value("/config/plain"), "one");

  await open("config", "orders.timeout");
  await screenshot("settings");
  await press("New value");
  await dialog.getByLabel("Name").fill("orders.limit");
  await dialog.getByLabel("Value").fill("12");
  await press("Save");
  await page.getByRole("heading", { name: "orders.limit" }).waitFor();
  assert.equal(quorate(["config", "get", "orders.limit"]).trim(), "12");
  await open("config/orders.timeout", "Revision 2");
  await page.locator(".added", { hasText: "2s" }).waitFor();
  await screenshot("setting");
  await press("Roll back to revision 1");
  await press("Roll back");
  await done();
  await page.getByText("Revision 3").first().waitFor();
  assert.equal(quorate(["config", "get", "orders.timeout"]).trim(), "1s");

  await open("services/default/billing", "billing-2");
  await page.getByLabel("Find owner of key").fill("user-1");
  await page.keyboard.press("Enter");
  await page.getByText("fallback:").waitFor();
  await page.locator("summary", { hasText: "Ring diagram" }).click();
  await page.waitForFunction(() => document.querySelector("details img")?.naturalWidth > 0);
  await press("Drain billing-2");
  await dialog.getByText("of all keys move: billing-1 gets").waitFor();
  await screenshot("drain");
  await dialog.getByRole("button", { name: "Drain" }).click();
  await done();
  await page.getByRole("table").getByText("draining").first().waitFor();
  await press("Weight billing-1");
  await dialog.getByLabel("Weight").fill("5");
  await dialog.getByText("No keys move").waitFor();
  await press("Save");
  await done();
  await page.locator("td[data-column=Weight]", { hasText: "5" }).waitFor();
  await press("Maintenance billing-1");
  await dialog.getByRole("button", { name: "Start maintenance" }).click();
  await done();
  await press("Resume billing-1");
  await page.getByRole("table").getByText("maintenance", { exact: true }).waitFor({ state: "detached" });
  await press("Edit policy");
  await dialog.locator("select").selectOption("ring-hash");
  await press("Save");
  await done();
  await page.locator("dd", { hasText: "ring-hash" }).waitFor();

  await open("sessions", "total");
  await page.locator("tbody a").first().click();
  await page.getByRole("button", { name: "Close session" }).waitFor();
  await screenshot("session");
  await press("Close session");
  await dialog.getByRole("button", { name: "Close session" }).click();
  await done();

  await open("you", "ip:127.0.0.1");
  await page.getByLabel("Name").fill("ann");
  await page.getByLabel("Password").fill("secret");
  await press("Log in");
  await page.getByText("digest:ann:").waitFor();
  await screenshot("you");
  await press("Log out");
  await page.getByText("digest:ann:").waitFor({ state: "detached" });

  await open("cluster", "3 of 3 members are reachable", "Transactions");
  const next = page.getByRole("button", { name: /^Transfer leadership to member \d$/ }).first();
  const name = await next.getAttribute("aria-label");
  await next.click();
  await press("Transfer leadership");
  await done();
  await page.getByText(`member ${/\d/.exec(name)[0]} is the leader`).waitFor({ timeout: 10_000 });
}

let browser;
try {
  populate();
  browser = await chromium.launch({
    executablePath: CHROMIUM,
    args: ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });
  await checkPages(browser);
  await upgrade(browser);
  console.log("console: all checks passed");
} finally {
  await browser?.close();
  const running = processes.filter((started) => started.exitCode === null && started.signalCode === null);
  const ends = running.map((started) => new Promise((resolve) => started.once("exit", resolve)));
  running.reverse().forEach((started) => started.kill("SIGKILL"));
  await Promise.all(ends);
}
