// The selected node on the Tree page: its value, metadata, ACL and actions.

import { count, definitionList, formatTime, loaded, section, sessionLink, table } from "./common.js";
import { denial, me } from "./account.js";
import { actions } from "./actions.js";
import { history } from "./history.js";
import { live, read } from "./live.js";
import { search } from "./search.js";
import { sizes } from "./sizes.js";
import { loadNode, valueViewer } from "./value.js";
import { make } from "./view.js";

/** @typedef {{who: string, permissions: string}} AclEntry */

/** @type {(path: string, state: Record<string, any>) => unknown} */
export function nodeDetails(path, state) {
  /** @param {import("./value.js").Znode} node */
  const details = (node) => {
    if (node.denied) return [make("p", { class: "dim" }, "You may not read this node. Only the children that lead to your own nodes are listed."), search(path)];
    return [
      actions(path, node),
      section("Value", valueViewer(path, node, state)),
      node.stat.children > 0 && [search(path), sizes(path, state)],
      section("Metadata", metadata(node.stat), me.is_operator && watchers(path)),
      section("ACL", aclTable(node.acl)),
      history(path, node, state),
    ];
  };
  return loaded(live(`node ${path}`, (previous, signal) => loadNode(path, previous, signal)), details, denial);
}

/** @param {string} path */
function watchers(path) {
  /** @type {{count: number, sessions: string[]}} */
  const { count: number, sessions } = read("watchers", { path }).value ?? { count: 0, sessions: [] };
  const links = sessions.map((id) => [" ", sessionLink(id)]);
  return number > 0 && make("p", { class: "watchers" }, `Watched by ${number === 1 ? "one client" : `${count(number)} clients`} on this member`, links.length > 0 && [":", links]);
}

/** @param {import("./branch.js").Stat} stat */
function metadata(stat) {
  /** @type {(time: number, zxid: number) => string} */
  const at = (time, zxid) => (zxid === 0 ? "at cluster bootstrap" : `${formatTime(time)}, zxid ${count(zxid)}`);
  const owner = stat.owner && make("span", null, sessionLink(stat.owner), " (the node is deleted when this session ends)");
  return definitionList([
    ["Created", at(stat.created_ms, stat.created_zxid)],
    ["Modified", at(stat.changed_ms, stat.changed_zxid)],
    ["Children", stat.children === 0 ? "none" : `${count(stat.children)}, last changed at zxid ${count(stat.children_zxid)}`],
    ["Versions", `value ${stat.version}, children ${stat.children_version}, ACL ${stat.acl_version}`],
    ["Ephemeral owner", owner],
  ]);
}

/** @type {Record<string, string>} */
const PERMISSIONS = { c: "create", d: "delete", r: "read", w: "write", a: "admin" };

/** @param {AclEntry[]} acl */
function aclTable(acl) {
  const everything = Object.keys(PERMISSIONS).length;
  /** @param {AclEntry} entry */
  const may = ({ permissions: letters }) => (letters.length === everything ? "all" : [...letters].map((letter) => PERMISSIONS[letter] ?? letter).join(", "));
  return table([["Identity", (/** @type {AclEntry} */ entry) => make("span", { class: "user-text mono" }, entry.who)], ["Permissions", may]], acl, "short");
}
