// Browser tests of the expandable tree. console_test.mjs runs them, and creates the large node /many.
import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";

const row = (page, name, state) => page.getByRole("treeitem", { name, exact: true, ...state });
const heading = (page, name) => page.getByRole("heading", { name, exact: true });

async function press(page, ...keys) {
  for (const key of keys) await page.keyboard.press(key);
}

/** Waits until a screen reader would announce the row `name`. */
function active(page, name) {
  return page.waitForFunction((name) => {
    const id = document.activeElement.getAttribute("aria-activedescendant");
    return document.getElementById(id)?.getAttribute("aria-label") === name;
  }, name);
}

export async function checkTree(fixture) {
  const { quorate, page } = fixture;
  quorate(["txn", "-"], ["/app", "/app/db", "/app/db/host db-1", "/app/flags", "/app/mode blue"].map((node) => `create ${node}`).join("\n"));
  const tests = [expandsInPlace, worksByKeyboard, linksToEachNode, showsLiveChanges, loadsOnlyPartOfALongList, decodesNamesAndValues, reachesBelowAnUnreadableNode];
  for (const test of tests) {
    // Start each test with a collapsed tree.
    await fixture.open("you", "Your identities");
    await test(fixture);
    assert.equal(await page.locator("img").count(), 0, `${test.name}: markup stays text`);
  }
}

async function expandsInPlace({ page, open }) {
  await open("tree/");
  await row(page, "app", { expanded: false }).locator(".toggle").click();
  await row(page, "mode", { level: 3 }).getByText("blue").waitFor();
  await row(page, "config").locator(".toggle").click();
  await row(page, "key").getByText("binary, 7 B").waitFor();
  assert.match(page.url(), /#\/tree\/$/, "expanding does not select");
  await row(page, "mode").click();
  await heading(page, "/app/mode").waitFor();
  await page.goBack();
  await row(page, "/", { selected: true }).waitFor();
  assert.ok(await row(page, "key").isVisible(), "other branches stay expanded");
}

async function worksByKeyboard({ page, open }) {
  await open("tree/");
  await row(page, "app").waitFor();
  await press(page, "/", "Tab", "Tab");
  await active(page, "/");
  // These keys do not wait for the children to load.
  await press(page, "a", "ArrowRight", "ArrowRight", "ArrowRight", "ArrowDown");
  await active(page, "host");
  await press(page, "Enter");
  await row(page, "host", { selected: true }).waitFor();
  await page.locator("pre", { hasText: "db-1" }).waitFor();
  await press(page, "ArrowLeft", "ArrowLeft");
  await row(page, "db", { expanded: false }).waitFor();
  await press(page, "ArrowUp");
  await active(page, "app");
  await press(page, "End");
  await active(page, "zookeeper");
  await press(page, "Home");
  await active(page, "/");
  await press(page, "Tab");
  assert.equal(await page.locator("[role=tree]:focus-within").count(), 0, "the tree is one tab stop");
}

async function linksToEachNode({ page, open, quorate, markup }) {
  const name = `${markup} 100%25 #?é`;
  quorate(["create", `/app/db/${name}`, JSON.stringify({ [markup]: markup })]);
  await open("tree/app/db");
  await page.goto(await row(page, name).evaluate((link) => link.href));
  await page.reload();
  await heading(page, `/app/db/${name}`).waitFor();
  await row(page, name, { selected: true, level: 4 }).getByText(`{"${markup}":`).waitFor();
  assert.equal(await page.locator("pre").textContent(), `{\n  "${markup}": "${markup}"\n}`);

  // The tree has listed this node's parent as a leaf. Write through the console's member, which then has the node.
  quorate(["--endpoints", process.env.QUORATE_ENDPOINTS.split(",")[0], "create", "/app/db/host/port"]);
  await open("tree/app/db/host/port");
  await active(page, "port");
}

async function showsLiveChanges({ page, open, quorate }) {
  await open("tree/app/flags/new", "does not exist");
  await row(page, "mode").getByText("blue").waitFor();
  quorate(["create", "/app/flags/new", "[1]"]);
  quorate(["set", "/app/mode", "green"]);
  await row(page, "new", { selected: true }).getByText("[1]").waitFor();
  await row(page, "mode").getByText("green").waitFor();
  await page.getByRole("button", { name: "YAML" }).click();
  quorate(["set", "/app/flags/new", "[2]"]);
  await page.locator("pre", { hasText: "- 2" }).waitFor();
  quorate(["delete", "/app/flags/new"]);
  await row(page, "new").waitFor({ state: "detached" });
  await page.getByText("node /app/flags/new does not exist").first().waitFor();
}

async function loadsOnlyPartOfALongList({ page, open, quorate, screenshot, children }) {
  quorate(["txn", "-"], "set /many/000001 near\nset /many/000100 far");
  const previewed = [];
  const record = (request) => request.url().includes("/api/value?path=%2Fmany") && previewed.push(request.url().slice(-6));
  page.on("request", record);
  await open("tree/");
  await row(page, "many").waitFor();
  await press(page, "/");
  await page.keyboard.type("/many\n");
  await row(page, "many").getByText(`${children.toLocaleString("en")} children`).waitFor();
  await row(page, "000001").getByText("near").waitFor();
  page.off("request", record);
  assert.deepEqual(previewed, ["000001"], "only rows on screen are previewed");

  // Two nodes follow /many: /quorate and /zookeeper.
  await press(page, "End", "ArrowUp", "ArrowUp");
  await active(page, "Show more (200 shown)");
  await press(page, "Enter");
  await active(page, "000200");
  assert.ok((await page.getByRole("treeitem").count()) < 50, "only rows on screen are rendered");

  // A change on the second page loses no row and repeats none.
  quorate(["txn", "-"], "delete /many/000198\ncreate /many/000200a");
  await row(page, "000200a").waitFor();
  assert.match((await page.locator("[role=treeitem] .name").allTextContents()).join(" "), /000197 000199 000200 000200a 000201/);
  await active(page, "000200");
  await press(page, "End", "ArrowUp", "ArrowUp", "ArrowUp");
  await active(page, "000399");

  await press(page, "ArrowLeft", "ArrowDown", "Enter");
  await page.getByRole("dialog").getByLabel("Start at name").fill("012345");
  await press(page, "Enter");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await press(page, "ArrowDown");
  await active(page, "012345");
  await screenshot("many");

  const last = String(children - 1).padStart(6, "0");
  await open(`tree/many/${last}`);
  await row(page, last, { selected: true }).waitFor();
}

async function decodesNamesAndValues({ page, open, quorate }) {
  quorate(["create", "/app/tri%3A%2F%2Fhost", "-"], gzipSync('{"note":"<img src=x> packed"}'));
  await open("tree/app");
  await page.getByLabel("Search subtree").fill("packed");
  await page.keyboard.press("Enter");
  await page.getByText("1 found in").waitFor();
  await open("tree/app/mode");
  await row(page, "tri://host").click();
  await page.locator("pre", { hasText: '"note": "<img src=x> packed"' }).waitFor();
  await page.getByText("Decoded from gzip, JSON.").waitFor();
}

async function reachesBelowAnUnreadableNode({ page, open, quorate }) {
  quorate(["acl", "set", "/app", "world:anyone:a"]);
  await open("tree/");
  await row(page, "app").getByText("no permission").waitFor();
  await row(page, "app").click();
  await row(page, "permission denied for node /app").waitFor();
  await open("tree/app/db");
  await row(page, "/app/db", { level: 1 }).waitFor();
  await row(page, "host").getByText("db-1").waitFor();
}
