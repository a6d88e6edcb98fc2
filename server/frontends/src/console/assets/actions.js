// The actions on a node: edit, create, delete, export and import.

import { address, below, button, change, confirm, count, make, nodeAddress } from "./parts.js";
import { edit } from "./editor.js";
import { me } from "./me.js";

/** Renders the action buttons. `text` is null for binary data. `reload` renders the page again. */
export function actions(path, node, text, again) {
  const { version, children } = node.stat;
  const set = async () => {
    if (await edit(path, text, (next) => change("PUT", "value", { path, version }, next))) await again();
  };
  const add = async () => {
    const name = make("input", { "aria-label": "Name", placeholder: "name", required: "", spellcheck: "false" });
    const value = make("textarea", { "aria-label": "Value", rows: "8", spellcheck: "false" });
    const create = () => change("POST", "node", { path: below(path, name.value) }, value.value);
    if (await confirm(`New node under ${path}`, "Create", create, name, value)) await again();
  };
  const remove = async () => {
    const whole = children > 0;
    const what = make("p", null, whole ? `This also deletes ${count(children)} ${children === 1 ? "child" : "children"} and all descendants.` : "This deletes the node and its value.");
    const gone = () => change("DELETE", "node", { path, version, whole });
    if (await confirm(`Delete ${path}`, "Delete", gone, what)) location.hash = nodeAddress(path.slice(0, path.lastIndexOf("/")) || "/");
  };
  const save = make("a", { href: address("subtree", { path }), download: "subtree.json" }, "Export");
  const may = me.may_write && [
    text !== null && button("Edit value", set),
    button("New node", add),
    path !== "/" && button("Delete", remove),
    button("Import", () => load(path, again)),
  ];
  return make("div", { class: "views" }, may, save);
}

/** Shows the import dialog, which previews the changes with a dry run. */
function load(path, again) {
  const file = make("input", { type: "file", accept: "application/json", "aria-label": "File" });
  const told = make("p", null, "Choose a JSON file created with Export.");
  let chosen = null;
  file.addEventListener("change", async () => {
    try {
      const text = await file.files[0].text();
      const { created, changed, same } = await (await change("POST", "subtree", { path, look: true }, text)).json();
      told.textContent = `Nodes: ${count(created)} to create, ${count(changed)} to update, ${count(same)} unchanged.`;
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
  confirm(`Import under ${path}`, "Import", take, file, told).then((isDone) => isDone && again());
}
