// The selected node on the Tree page: its value, metadata, ACL and actions.

import { address, count, definitionList, formatTime, get, isRejection, make, poll, redraw, section, table } from "./common.js";
import { actions } from "./actions.js";
import { history } from "./history.js";
import { search } from "./search.js";
import { sizes } from "./sizes.js";
import { read, valueViewer } from "./value.js";

/** @typedef {{who: string, permissions: string}} AclEntry */
/** @typedef {{stat: import("./branch.js").Stat, has_value: boolean, acl: AclEntry[], denied?: boolean}} NodeResponse */
/** @typedef {NodeResponse & {value: import("./value.js").Value}} Znode */

/**
 * Renders a node, and keeps it up to date until `signal` is aborted. The node may be deleted or created meanwhile.
 * @param {string} path
 * @param {() => void} reload Called after the user has changed the node.
 * @param {AbortSignal} signal
 */
export function nodeDetails(path, reload, signal) {
  const part = make("div", null);
  /** @type {Znode | null} */
  let shown = null;
  /** @type {(node: Znode) => void} */
  let update;
  poll(signal, async () => {
    try {
      const node = await load(path, shown, signal);
      if (shown === null || shown.denied !== node.denied) update = layOut(part, path, node, reload, signal);
      update(node);
      shown = node;
    } catch (error) {
      if (!isRejection(error)) throw error;
      if (part.textContent !== error.message) part.replaceChildren(section(null, make("p", { class: "user-text", role: "alert" }, error.message)));
      shown = null;
    }
  });
  return part;
}

/**
 * Fetches a node, and its value if that has changed. The version is read first, so an edit never overwrites an unseen value.
 * @param {string} path
 * @param {Znode | null} previous
 * @param {AbortSignal} signal
 * @returns {Promise<Znode>}
 */
async function load(path, previous, signal) {
  /** @type {NodeResponse} */
  const node = await get("node", { path }, signal);
  if (node.denied || node.stat.bytes === 0) return { ...node, value: { bytes: new Uint8Array(), text: "" } };
  if (previous?.stat.changed_zxid === node.stat.changed_zxid && !previous.denied) return { ...node, value: previous.value };
  const value = await read(address("value", { path }), signal);
  if (value.text === null) value.decoded = await get("decoded", { path }, signal);
  return { ...node, value };
}

/**
 * Creates the sections, and returns a function that updates them. Updates keep search results and the open history.
 * @param {HTMLElement} part
 * @param {string} path
 * @param {Znode} node
 * @param {() => void} reload
 * @param {AbortSignal} signal
 * @returns {(node: Znode) => void}
 */
function layOut(part, path, node, reload, signal) {
  if (node.denied) {
    const note = make("p", { class: "dim" }, "You may not read this node. Only the children that lead to your own nodes are listed.");
    part.replaceChildren(note, search(path, signal));
    return () => {};
  }
  const current = () => node;
  const buttons = actions(path, current, reload);
  const viewer = valueViewer(address("value", { path }));
  const subtree = make("div", null, search(path, signal), sizes(path, signal));
  const stat = make("div", null);
  const acl = make("div", null);
  part.replaceChildren(
    buttons.element,
    section("Value", viewer.element),
    subtree,
    section("Metadata", stat, watchers(path, signal)),
    section("ACL", acl),
    history(path, current, reload, signal),
  );
  return (next) => {
    node = next;
    buttons.update();
    viewer.update(node.has_value ? node.value : null);
    subtree.hidden = node.stat.children === 0;
    redraw(stat, metadata(node));
    redraw(acl, aclTable(node.acl));
  };
}

/**
 * Renders the node's watchers at the time of the call.
 * @param {string} path
 * @param {AbortSignal} signal
 */
function watchers(path, signal) {
  const part = make("div", null);
  /** @param {{count: number, sessions: string[]}} response */
  const show = ({ count: number, sessions }) => {
    if (number === 0) return;
    const links = sessions.map((id) => [" ", sessionLink(id)]);
    part.append(make("p", { class: "watchers" }, `Watched by ${number === 1 ? "one client" : `${count(number)} clients`} on this member`, links.length > 0 && [":", links]));
  };
  // The request is rejected unless the user has the operator role.
  get("watchers", { path }, signal).then(show, () => {});
  return part;
}

/** @param {string} id */
function sessionLink(id) {
  return make("a", { href: `#/sessions/${id}`, class: "mono" }, id);
}

/** @param {Znode} node */
function metadata({ stat }) {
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
