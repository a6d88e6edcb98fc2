// Browser tests of the console's changes, live updates, errors and logins, with the CLI as a second client.
// console_test.py sets the environment. ONLY=name runs the tests with that text in their name.
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";

import { chromium } from "playwright-core";

const { QUORATE, CHROMIUM, CONSOLE, OTHER_CONSOLE, MEMBER_PID, SECURED_CONSOLE, SECURED_ADMIN, PKI, ONLY = "" } = process.env;
const MARKUP = "<img src=x onerror=document.title=666>";

function run(args, input) {
  const done = spawnSync(QUORATE, args, { input, encoding: "utf8", timeout: 90_000 });
  assert.equal(done.status, 0, `quorate ${args.join(" ")}: ${done.stderr}`);
  return done.stdout.trim();
}
/** Runs commands whose words contain no spaces, and returns the last one's output. */
const quorate = (...commands) => commands.map((command) => run(command.split(" "))).at(-1);
const transact = (lines) => run(["txn", "-"], lines.join("\n"));
const register = (service, id, more = "") => `service register ${service} ${id} --persistent --address 10.0.0.1 --port ${8000 + id.charCodeAt(0)} ${more}`.trim();

let page;
const dialog = () => page.getByRole("dialog");
const see = (text, within = page) => within.getByText(text).first().waitFor();
const gone = (text) => page.getByText(text).first().waitFor({ state: "detached" });
const open = (route) => page.goto(`http://${CONSOLE}/#/${route}`);

/** Reaches an element with the Tab key. The tests act through this, so they also show that each action works by keyboard. */
async function tabTo(locator) {
  const target = await locator.elementHandle();
  const nextKey = (element) => element !== document.activeElement && (element.compareDocumentPosition(document.activeElement) & Node.DOCUMENT_POSITION_FOLLOWING ? "Shift+Tab" : "Tab");
  for (let presses = 0, key; (key = await target.evaluate(nextKey)); presses++) {
    assert.ok(presses < 80, `Tab reaches ${locator}`);
    await page.keyboard.press(key);
  }
}

async function press(name, within = page.getByRole("main")) {
  await tabTo(within.getByRole("button", { name, exact: typeof name === "string", disabled: false }).last());
  await page.keyboard.press("Enter");
}

async function type(label, text, within = dialog()) {
  await tabTo(within.getByLabel(label, { exact: true }));
  await page.keyboard.press("Control+a");
  await (text === "" ? page.keyboard.press("Delete") : page.keyboard.insertText(text));
}

async function confirm(label) {
  await press(label, dialog());
  await dialog().waitFor({ state: "hidden" });
  await page.locator("#result .good").waitFor();
}

async function rejected(label, reason) {
  await press(label, dialog());
  await see(reason, dialog().getByRole("alert"));
}

async function exportFile() {
  const [download] = await Promise.all([page.waitForEvent("download"), press("Export")]);
  return download.path();
}

async function chooseFile(path) {
  await press("Import");
  await dialog().getByLabel("File").setInputFiles(path);
  await see("to create", dialog());
}

/** Each row has a setup, a command, the page, and the same change in the console. `X` stands for a new name. */
const NODES = ["create /X one", "create /X/a two", "create /X/a/b three --acl world:anyone:cdrw"];
const SERVICE = [register("X", "a", "--release v1 --tag blue"), register("X", "b", "--release v2")];
const CONFIG = ["config put X one", "config put X two"];
const form = (button, fields, label) => async () => {
  await press(button);
  for (const [name, text] of Object.entries(fields)) await type(name, text);
  await confirm(label);
};
const SAME_AS_THE_CLI = [
  [NODES, "create /X/new four", "tree/X", form("New node", { Name: "new", Value: "four" }, "Create")],
  [NODES, "set /X/a four", "tree/X/a", form("Edit value", { "New value": "four" }, "Save")],
  [NODES, "delete -r /X/a", "tree/X/a", form("Delete", {}, "Delete")],
  [["create /X old"], "import file FILE --path /X", "tree/X", async (name, file) => {
    await press("Import");
    await dialog().getByLabel("File").setInputFiles(file);
    await type("Path of the subtree's root", `/${name}`);
    await see("2 to create, 1 to update", dialog());
    await confirm("Import");
  }],
  [SERVICE, "service drain X a", "services/default/X", form("Drain a", {}, "Drain")],
  [SERVICE, "service maintenance X a --reason disk", "services/default/X", form("Maintenance a", { "Reason (optional)": "disk" }, "Start maintenance")],
  [[...SERVICE, "service maintenance X a"], "service resume X a", "services/default/X", () => press("Resume a").then(() => see("a is serving again"))],
  [SERVICE, "service policy X --split v1=90,v2=10 --request-timeout 2s", "services/default/X",
    form("Edit policy", { "Traffic split by version": "v1 =90, v2=10", "Request timeout in milliseconds (0 for none)": "2000" }, "Save")],
  [SERVICE, "service policy X --balancing ring-hash", "services/default/X", async () => {
    await press("Edit policy");
    await tabTo(dialog().getByLabel("Load balancing"));
    await page.keyboard.type("ring");
    await confirm("Save");
  }],
  [CONFIG, "config put X three", "config/X", form("Edit", { "New value": "three" }, "Save")],
  [CONFIG, "config rollback X --to 1", "config/X", form("Roll back to revision 1", {}, "Roll back")],
];

const tests = {
  async "the console and the CLI leave the same tree"() {
    const file = join(process.env.WORK, "saved.json");
    quorate(...NODES.map((command) => command.replace("X", "saved")), `export file ${file} --path /saved --no-counters --force`);
    for (const [index, [setup, command, route, inConsole]] of SAME_AS_THE_CLI.entries()) {
      const names = [`cli-${index}`, `web-${index}`];
      for (const name of names) quorate(...setup.map((line) => line.replace("X", name)));
      quorate(command.replace("X", names[0]).replace("FILE", file));
      await open(route.replace("X", names[1]));
      await page.getByRole("heading", { name: names[1] }).waitFor();
      await inConsole(names[1], file);
      const root = { tree: "/", services: "/quorate/registry/default/", config: "/quorate/config/" }[route.split("/")[0]];
      const [expected, found] = names.map((name) => quorate(`export file - --path ${root}${name} --no-counters`));
      assert.equal(found, expected, command);
    }
  },

  async "an edit of a recreated node shows the other value, and keeps the draft"() {
    quorate("create /edited one");
    await open("tree/edited");
    await press("Edit value");
    await type("New value", "mine");
    quorate("delete /edited", "create /edited theirs");
    await see("Another client has changed this", dialog());
    await rejected("Save", "conflict");
    await see("theirs", dialog().locator(".removed"));
    await page.keyboard.press("Escape");
    await see("Choose Cancel to discard", dialog());
    assert.equal(quorate("get /edited"), "theirs");
    await confirm("Save");
    assert.equal(quorate("get /edited"), "mine");

    await tabTo(page.locator("summary"));
    await page.keyboard.press("Enter");
    await see(/^deleted at zxid/);
    await press(/^Restore the value/);
    await see("mine", dialog());
    quorate("set /edited later");
    await rejected("Restore", "conflict");
    await see("later", page.locator(".history"));
    await confirm("Restore");
    assert.equal(quorate("get /edited"), "one");
  },

  async "a deletion asks again after any change of its subtree"() {
    transact(["create /doomed", "create /doomed/a"]);
    await open("tree/doomed");
    await page.getByRole("button", { name: "Delete" }).dblclick();
    await see("This deletes 2 nodes", dialog());
    // The key was pressed elsewhere, and now repeats.
    await page.getByRole("dialog").getByRole("heading").click();
    await page.keyboard.down("Enter");
    await dialog().getByRole("button", { name: "Delete" }).focus();
    await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    for (const change of [`create /doomed/a/b`, "set /doomed/a new", "acl set /doomed/a world:anyone:cdra"]) {
      quorate(change);
      await rejected("Delete", "confirm again");
      await see("/doomed/a/b", dialog());
    }
    await see("world:anyone:cdra", dialog());
    await confirm("Delete");
    assert.doesNotMatch(quorate("ls /"), /doomed/);
  },

  async "an import puts a deleted subtree back, and names what it overwrites"() {
    transact(["create /prod root", "create /prod/db shared", "create /prod/shop shop", "create /prod/shop/db own"]);
    await open("tree/prod/shop");
    const file = await exportFile();
    await form("Delete", {}, "Delete")();
    await page.getByRole("heading", { name: "/prod", exact: true }).waitFor();
    await chooseFile(file);
    await see("2 to create, 0 to update", dialog());
    quorate("create /prod/shop theirs --acl ip:127.0.0.1:cdrwa");
    await rejected("Import", "confirm again");
    assert.equal(quorate("get /prod/shop"), "theirs");
    await see("overwrite the value, and replace the ACL ip:127.0.0.1:cdrwa with world:anyone:cdrwa", dialog());
    await confirm("Import");
    assert.deepEqual(["/prod", "/prod/db", "/prod/shop", "/prod/shop/db"].map((path) => quorate(`get ${path}`)), ["root", "shared", "shop", "own"]);
    quorate(`import file ${file} --path /prod/copy`);
  },

  async "a policy is validated, and keeps what another client has set"() {
    quorate(register("pay", "a", "--release v1"), register("pay", "b", "--release v2"), "service policy pay --zone-aware true");
    await open("services/default/pay");
    await press("Edit policy");
    await type("Request timeout in milliseconds (0 for none)", "99999999999");
    await rejected("Save", "the request timeout must be a whole number from 0 to 4294967295");
    await type("Request timeout in milliseconds (0 for none)", "700");
    quorate("service policy pay --remove", "service policy pay --split v1=1,v2=0 --route prefix=/new,to=v2");
    await rejected("Save", "conflict");
    await see("v1=1, v2=0", dialog());
    await confirm("Save");
    await see("0.7 s");
    await see("v1=1, v2=0");
    await see("only requests that match a route");
    assert.match(quorate("service show pay --traffic -o json"), /"excluded_by": ?"routes"/);
    await press("Edit policy");
    for (const [split, reason] of [["=5", "a release is empty"], ["v1=5,v1=5", "named twice"], ["V1=99,v2=1", "has no instances"]]) {
      await type("Traffic split by version", split);
      await rejected("Save", reason);
    }
  },

  async "a drain asks again if its instance was replaced, or its effect has changed"() {
    quorate(register("solo", "a"));
    await open("services/default/solo");
    await press("Drain a");
    await see("All keys lose their owner", dialog());
    quorate("service deregister solo a", register("solo", "a"));
    await rejected("Drain", "confirm again");
    quorate(register("solo", "b"), "create /quorate/registry/default/solo/shards {\"count\":4}");
    await rejected("Drain", "confirm again");
    await gone("No other instance gets traffic");
    await see("a holds 0 shards", dialog());
    await see("4 shards, 4 without a holder");
    await press("Cancel", dialog());
    await press("Weight a");
    await type("Weight", "");
    await rejected("Save", "the weight must be a whole number from 1 to 65535");
    await type("Weight", "7");
    await confirm("Save");
    await see("7", page.locator("td[data-column=Weight]"));
  },

  async "a configuration value follows its node"() {
    quorate("config put limit one", "config put limit two");
    await open("config/limit");
    await press("Edit");
    await type("New value", MARKUP);
    quorate("set /quorate/config/limit one");
    await see("one", page.locator("pre"));
    await rejected("Save", "conflict");
    await confirm("Save");
    await see(MARKUP, page.locator("pre"));
    assert.equal(quorate("config get limit"), MARKUP);
  },

  async "each action ends in a result"() {
    quorate("create /lost one", register("denied", "a"), "service drain denied a");
    await open("tree/lost");
    await press("New node");
    await type("Name", "a/b");
    await rejected("Create", "the parent /lost/a does not exist");
    await press("Cancel", dialog());
    await press("Edit value");
    await type("New value", "two");
    await page.route(/api\/value.*seen/, (route) => route.abort(), { times: 1 });
    await rejected("Save", "It is unknown whether the change took effect");
    await page.route(/api\/value.*seen/, async (route) => {
      await route.fetch({ headers: { "sec-fetch-site": "same-origin", "x-quorate-console": "1" } });
      await route.abort();
    }, { times: 1 });
    await confirm("Save");
    quorate("acl set /quorate/registry/default/denied/instances/a world:anyone:r");
    await open("services/default/denied");
    await press("Resume a");
    await see(/Resume a: .*denied/, page.locator("#result"));
  },

  async "updates go on after Show more and during a selection, and keep the focus and the input"() {
    // A record is binary. Its id and address are replaced with others of the same length.
    quorate(register("wide", "i-000").replace("10.0.0.1", "10.0.0.100"));
    const instances = "/quorate/registry/default/wide/instances";
    const record = spawnSync(QUORATE, ["get", "--raw", `${instances}/i-000`]).stdout.toString("latin1");
    const nodes = Array.from({ length: 120 }, (_, index) => {
      const id = `i-${String(index + 1).padStart(3, "0")}`;
      return { path: `/${id}`, base64: btoa(record.replace("i-000", id).replace("10.0.0.100", `10.0.0.${101 + index}`)) };
    });
    run(["import", "file", "-", "--path", instances], JSON.stringify({ format: 1, nodes }));
    await open("services");
    await type("Service or instance", "default/wide", page);
    await page.keyboard.press("Enter");
    await gone("pay");
    await page.getByRole("link", { name: "wide" }).click();
    await page.getByRole("button", { name: "Show more" }).click();
    await page.getByLabel("Tag").fill("draft");
    await page.getByText("i-110", { exact: true }).selectText();
    await page.getByRole("button", { name: "Weight i-110" }).focus();
    quorate("service drain wide i-110", "service deregister wide i-105");
    await see("no traffic (health)", page.getByRole("row", { name: "i-110" }));
    await gone("i-105");
    assert.deepEqual(await page.evaluate(() => [String(getSelection()), document.activeElement.ariaLabel]), ["i-110", "Weight i-110"]);
    assert.equal(await page.getByLabel("Tag").inputValue(), "draft");
    await page.getByLabel("Tag").fill("");
    await page.getByLabel("Only without traffic").check();
    await see("119 of 120 instances get traffic. 1 matches the filter.");
    await open("services?search=i-077");
    await page.getByRole("link", { name: "wide" }).click();
    await see("1 matches the filter.");
    await see("10.0.0.177");
  },

  async "every page follows a change"() {
    await open("config");
    await see("New value");
    quorate("config put fresh one");
    await see("fresh");
    await open("sessions");
    await see("There are no sessions.");
    const holder = spawn(QUORATE, ["lock", "/lost", "--data", "ann", "--", "cat"], { stdio: ["pipe", "ignore", "ignore"] });
    try {
      await see("1 total");
      await open("locks");
      await see("ann");
    } finally {
      holder.stdin.end();
    }
    await see("There are no active locks");
    quorate(register("owned", "a"));
    await open("services/default/owned?key=k");
    await see(/^a\.$/);
    quorate(register("owned", "b"), "service deregister owned a");
    await see(/^b\.$/);
  },

  async "the search takes the conditions of find, and survives Back"() {
    transact(["create /found", 'create /found/a {"port": 8081, "Host": "DB"}', 'create /found/b {"port": 80}', "create /found/many", ...Array.from({ length: 520 }, (_, index) => `create /found/many/n${index}`)]);
    await open("tree/found");
    const search = async (text, expected) => {
      await type("Search subtree", text, page);
      await page.keyboard.press("Enter");
      await see(expected);
    };
    await search("--name n*", "The search has paused");
    await press("Continue");
    await see("520 found in 523 nodes.");
    await page.getByLabel("Search subtree").focus();
    await search("--nmae a", "--nmae is not a condition");
    await search("--where port!=8081 --smaller 1KiB", "/found/b");
    await search("host", '"Host": "DB"');
    await search("port=8081", "1 found");
    await page.getByRole("link", { name: "/found/a" }).click();
    await page.getByRole("heading", { name: "/found/a" }).waitFor();
    await page.goBack();
    await see("1 found");
  },

  async "logins by password, token and certificate"(browser) {
    const admin = (command, input) => run(["--endpoints", SECURED_ADMIN, ...command.split(" ")], input);
    const logIn = async (name, password) => {
      await type("Name", name, page);
      await type("Password or token", password, page);
      await page.keyboard.press("Enter");
    };
    admin("user add ann", "a long password");
    const token = /qt_[\w-]+/.exec(admin("token create deploy"))[0];
    for (const identity of ["user:ann", "token:deploy", "x509:CN=shop"]) admin(`role grant admin ${identity}`);
    const origin = `https://${SECURED_CONSOLE}`;
    const certificate = { origin, cert: readFileSync(join(PKI, "shop.pem")), key: readFileSync(join(PKI, "shop-key.pem")) };
    for (const [user, name, password] of [["x509:CN=shop"], ["token:deploy", "", token], ["user:ann", "ann", "a long password"]]) {
      page = await (await browser.newContext({ ignoreHTTPSErrors: true, clientCertificates: password ? [] : [certificate] })).newPage();
      await page.goto(origin);
      if (password) await logIn(name, password);
      await see(user, page.locator("header"));
      await page.goto(`${origin}/#/tree/`);
      await form("New node", { Name: user }, "Create")();
      assert.equal(await page.getByText("Log in", { exact: true }).count(), 0);
      if (user !== "user:ann") await page.context().close();
    }
    admin("user remove ann");
    await see("Your login has ended");
    await gone("New node");
  },

  async "two consoles on one host keep their logins"() {
    for (const [host, name] of [[CONSOLE, "ann"], [OTHER_CONSOLE, "bob"]]) {
      await page.goto(`http://${host}/#/you`);
      await type("Name", name, page);
      await type("Password or token", "secret", page);
      await page.keyboard.press("Enter");
      await see(`digest:${name}`, page.locator("header"));
    }
    await open("you");
    await see("digest:ann", page.locator("header"));
  },

  async "a page says that its member is frozen"() {
    await open("config");
    await see("New value");
    process.kill(Number(MEMBER_PID), "SIGSTOP");
    try {
      await see(/^Not current\. .* s old\.$/);
    } finally {
      process.kill(Number(MEMBER_PID), "SIGCONT");
    }
    await gone("Not current");
  },
};

const browser = await chromium.launch({
  executablePath: CHROMIUM,
  args: ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
});
for (const [name, test] of Object.entries(tests).filter(([name]) => name.includes(ONLY))) {
  const errors = [];
  page = await (await browser.newContext()).newPage();
  page.on("pageerror", (error) => errors.push(error.stack));
  try {
    await test(browser);
    assert.deepEqual([errors, await page.locator("img").count()], [[], 0]);
    console.log(`passed: ${name}`);
  } catch (error) {
    console.error(`FAILED: ${name}`, error, errors, (await page.locator("body").innerText()).slice(-1500));
    process.exitCode = 1;
  }
  await page.context().close();
}
await browser.close();
