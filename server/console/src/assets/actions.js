// The actions on a node: edit, create, delete, export and import.

import { button, childPath, count, field, nodeAddress, table, userText } from "./common.js";
import { act, ask } from "./dialog.js";
import { edit } from "./editor.js";
import { me } from "./account.js";
import { change, get, request } from "./live.js";
import { loadNode } from "./value.js";
import { make } from "./view.js";

export function actions(path, node) {
  const save = ({ seen }, text) => change("PUT", "value", { path, seen }, text);
  const writes = me.may_write && [
    // The editor cannot represent binary data.
    node.text !== null && button("Edit value", () => edit(path, (_, previous) => loadNode(path, previous), save)),
    button("New node", () => create(path)),
    path !== "/" && button("Delete", () => remove(path)),
    button("Import", () => importFile(path)),
  ];
  return make("div", { class: "views" }, writes, button("Export", () => exportFile(path)));
}

function create(path) {
  ask({
    title: `New node under ${path}`,
    label: "Create",
    body: () => [field("Name", { name: "name" }), make("textarea", { name: "value", "aria-label": "Value", rows: "8", spellcheck: "false" })],
    submit: async (_, { name, value }) => {
      if (!name) throw new Error("The name is empty.");
      await change("POST", "node", { path: childPath(path, name) }, value ?? "");
    },
    done: ({ name }) => `Created ${childPath(path, name)}.`,
  });
}

const scrolling = (label, content) => make("div", { class: "scrolling", tabindex: "0", role: "group", "aria-label": label }, content);

function remove(path) {
  const columns = [["Node", ([path]) => userText(path)], ["ACL", ([, acl]) => userText(acl ?? "You may not read this node.")]];
  ask({
    title: `Delete ${path}`,
    label: "Delete",
    isDeletion: true,
    isScan: true,
    load: async () => {
      const { nodes, seen } = await get("deletion", { path });
      return { seen, length: nodes.length, list: scrolling("Nodes to delete", table(columns, nodes, "short")) };
    },
    body: ({ length, list }) => [make("p", null, length === 1 ? "This deletes one node and its value." : `This deletes ${count(length)} nodes and their values.`), list],
    submit: ({ seen }) => change("DELETE", "node", { path, seen }),
    done: () => {
      location.hash = nodeAddress(path.slice(0, path.lastIndexOf("/")) || "/");
      return `Deleted ${path}.`;
    },
  });
}

const lastName = (path) => path.slice(path.lastIndexOf("/") + 1);

function exportFile(path) {
  act(`Export ${path}`, async () => {
    const { nodes, warnings } = await get("subtree", { path, look: true });
    // The file names its root, so that an import can propose to put it back.
    const file = new Blob([`{"root": ${JSON.stringify(path)}, `, (await request("subtree", { path }, {})).slice(1)], { type: "application/json" });
    const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(file), download: `${lastName(path) || "root"}.json` });
    link.click();
    URL.revokeObjectURL(link.href);
    return [`Exported ${path}: ${count(nodes)} ${nodes === 1 ? "node" : "nodes"}.`, ...warnings.map((warning) => `Warning: ${warning}`)].join("\n");
  });
}

/** Proposes where the root of a file goes, if the user imports it at the node `path`. Without a basis, the user must say. */
function proposedTarget(path, bytes) {
  try {
    const { root } = JSON.parse(new TextDecoder().decode(bytes));
    if (root.startsWith(childPath(path, ""))) return root;
    if (root === "/") return "";
    return lastName(root) === lastName(path) ? path : childPath(path, lastName(root));
  } catch {
    return "";
  }
}

function importFile(path) {
  const effect = ({ is_new: isNew, replaces_value: value, replaces_acl: acl }) => {
    return isNew ? "create" : userText([value && "overwrite the value", acl && `replace the ACL ${acl[0]} with ${acl[1]}`].filter(Boolean).join(", and ") || "overwrite");
  };
  let target = "";
  ask({
    title: `Import under ${path}`,
    label: "Import",
    isScan: true,
    followsDraft: true,
    load: async (draft) => {
      // Send the bytes, because the member also reads files that an editor has saved as UTF-16.
      const bytes = await draft.file?.arrayBuffer?.();
      const chosen = (target = draft.target ?? proposedTarget(path, bytes));
      if (!bytes || chosen === "") return {};
      const plan = await change("POST", "subtree", { path: chosen, look: true }, bytes);
      const changes = plan.changes.toSorted((one, other) => one.is_new - other.is_new);
      return { ...plan, bytes, path: chosen, list: changes.length > 0 && scrolling("Nodes to write", table([["Node", ({ path }) => userText(path)], ["Change", effect]], changes, "short")) };
    },
    body: (plan, draft) => [
      field("File", { name: "file", type: "file", accept: "application/json" }),
      field("Path of the subtree's root", { name: "target", value: draft.target ?? target, placeholder: childPath(path, "name") }),
      plan.seen && make("p", { role: "status" }, `Nodes: ${count(plan.created)} to create, ${count(plan.changed)} to update, ${count(plan.same)} unchanged.`),
      plan.list,
      plan.warnings?.map((warning) => make("p", { class: "user-text notice warn" }, `Warning: ${warning}`)),
    ],
    submit: async ({ path, seen, bytes }) => {
      if (!seen) throw new Error("Choose a file and the path of its root, and check the preview.");
      await change("POST", "subtree", { path, seen }, bytes);
    },
    isDone: ({ changes }) => changes?.length === 0,
    done: () => `Imported ${target}.`,
  });
}
