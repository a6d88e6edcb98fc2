// The Configuration page. `#/config/NAME` shows the value NAME and its revisions.

import { ago, button, change, confirm, count, formatTime, get, make, pagedTable, section, size, table, userText } from "./common.js";
import { difference } from "./diff.js";
import { edit } from "./editor.js";
import { me } from "./account.js";

const link = (name) => make("a", { href: `#/config/${encodeURIComponent(name)}`, class: "user-text mono" }, name);

export async function config({ part, title, segments, signal, reload }) {
  if (segments[0]) {
    await one(part, title, segments[0], signal, reload);
    return;
  }
  const first = await get("settings", {}, signal);
  const columns = [["Name", ({ name }) => link(name)], ["Revision", ({ revision }) => count(revision), "number"], ["Modified", ({ changed_ms: time }) => ago(time), "number"]];
  const rows = pagedTable(columns, first, "settings", (last) => get("settings", { after: last.name }, signal), "short");
  const nothing = [make("p", null, "There are no configuration values yet."), make("p", { class: "dim mono" }, "quorate config put orders.timeout 30s")];
  const heads = make("div", { class: "views" }, me.may_write && button("New value", create));
  part.replaceChildren(title("Configuration"), heads, section(null, first.settings.length === 0 ? nothing : rows), section("Other nodes", make("p", null, "For any other node in the ", make("a", { href: "#/tree/" }, "tree"), ", see its recent changes under “History”.")));
}

function create() {
  const name = make("input", { "aria-label": "Name", placeholder: "orders.timeout", required: "", spellcheck: "false" });
  const value = make("textarea", { "aria-label": "Value", rows: "8", spellcheck: "false" });
  const save = async () => {
    await change("PUT", "setting", { name: name.value, revision: 0 }, value.value);
    location.hash = `#/config/${encodeURIComponent(name.value)}`;
  };
  confirm("New value", "Save", save, name, value);
}

async function one(part, title, name, signal, reload) {
  const { revisions } = await get("setting", { name }, signal);
  const now = revisions[0];
  const compared = make("div");
  const compare = (revision) => {
    const before = revisions.find((other) => other.revision < revision.revision);
    const isText = revision.text !== null && before?.text !== null;
    const what = isText ? difference(before?.text ?? "", revision.text, [before ? `Revision ${before.revision}` : "No previous revision", `Revision ${revision.revision}`]) : make("p", null, "Binary data cannot be displayed.");
    compared.replaceChildren(section(`Revision ${revision.revision}, ${formatTime(revision.time_ms)}`, what));
  };
  const back = (to) => async () => {
    const roll = () => change("POST", "rollback", { name, revision: now.revision, to: to.revision });
    const shown = now.text === null || to.text === null ? make("p", null, "Binary data cannot be displayed.") : difference(now.text, to.text, ["Current", `Revision ${to.revision}`]);
    if (await confirm(`Roll back to revision ${to.revision}`, "Roll back", roll, shown)) await reload();
  };
  const rewrite = async () => {
    const save = (text) => change("PUT", "setting", { name, revision: now.revision }, text);
    if (await edit(name, now.text, save)) await reload();
  };
  const columns = [
    ["Revision", (revision) => button(String(revision.revision), () => compare(revision), `Show revision ${revision.revision}`)],
    ["Created", ({ time_ms: time }) => ago(time)],
    ["Size", ({ bytes }) => size(bytes), "number"],
    ["", (revision) => (me.may_write && revision !== now ? button("Roll back", back(revision), `Roll back to revision ${revision.revision}`) : "")],
  ];
  const heads = [make("a", { href: "#/config" }, "All values"), me.may_write && now.text !== null && button("Edit", rewrite)];
  part.replaceChildren(title(name), make("div", { class: "views" }, heads), section("Value", now.text === null ? make("p", null, "Binary data cannot be displayed.") : make("pre", { tabindex: "0" }, userText(now.text))), compared, section("Revisions", table(columns, revisions, "plain")));
  compare(now);
}
