// What can be done to a node: change, create, delete, export and import.

import { address, below, button, change, confirm, count, make, nodeAddress } from "./parts.js";
import { edit } from "./editor.js";
import { me } from "./me.js";

/** `text` is null for a value that is none. `again` draws the page anew. */
export function actions(path, node, text, again) {
  const { version, children } = node.stat;
  const set = async () => {
    if (await edit(path, text, (next) => change("PUT", "value", { path, version }, next))) await again();
  };
  const add = async () => {
    const name = make("input", { "aria-label": "Name", placeholder: "name", required: "", spellcheck: "false" });
    const value = make("textarea", { "aria-label": "Value", rows: "8", spellcheck: "false" });
    const create = () => change("POST", "node", { path: below(path, name.value) }, value.value);
    if (await confirm(`New node below ${path}`, "Create", create, name, value)) await again();
  };
  const remove = async () => {
    const whole = children > 0;
    const what = make("p", null, whole ? `${count(children)} ${children === 1 ? "child goes" : "children go"} with it, and all below.` : "Its value goes with it.");
    const gone = () => change("DELETE", "node", { path, version, whole });
    if (await confirm(`Delete ${path}`, "Delete", gone, what)) location.hash = nodeAddress(path.slice(0, path.lastIndexOf("/")) || "/");
  };
  const save = make("a", { href: address("subtree", { path }), download: "subtree.json" }, "Export");
  const may = me.may_write && [
    text !== null && button("Change value", set),
    button("New node", add),
    path !== "/" && button("Delete", remove),
    button("Import", () => load(path, again)),
  ];
  return make("div", { class: "views" }, may, save);
}

/** Takes a file that Export has made: says what it would change first. */
function load(path, again) {
  const file = make("input", { type: "file", accept: "application/json", "aria-label": "File" });
  const told = make("p", null, "Takes a file that Export has made.");
  let chosen = null;
  file.addEventListener("change", async () => {
    try {
      const text = await file.files[0].text();
      const { created, changed, same } = await (await change("POST", "subtree", { path, look: true }, text)).json();
      told.textContent = `Creates ${count(created)}, changes ${count(changed)}, and leaves ${count(same)} as they are.`;
      chosen = text;
    } catch (error) {
      told.textContent = error.message;
      chosen = null;
    }
  });
  const take = async () => {
    if (chosen === null) throw new Error("Choose a file first.");
    await change("POST", "subtree", { path }, chosen);
  };
  confirm(`Import below ${path}`, "Import", take, file, told).then((isDone) => isDone && again());
}
