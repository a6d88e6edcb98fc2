// The Tree page: a node's breadcrumbs, paginated children, value and metadata.

import { address, ago, childPath, chip, count, definitionList, formatTime, get, make, nodeAddress, nodeLink, pagedTable, section, size, table } from "./common.js";
import { actions } from "./actions.js";
import { history } from "./history.js";
import { search } from "./search.js";
import { sizes } from "./sizes.js";
import { read, value } from "./value.js";

export async function tree({ part, title, segments, signal, reload }) {
  const path = `/${segments.join("/")}`.replace(/(.)\/$/, "$1");
  part.replaceChildren(make("div", null, title(path === "/" ? "Tree" : path), breadcrumbs(path), goTo(path)));
  const node = await get("node", { path }, signal);
  const children = node.stat.children > 0 && (await list(path, node.stat.children, signal));
  if (node.denied) {
    const note = make("p", { class: "dim" }, "You may not read this node. Only the children that lead to your own nodes are listed.");
    part.append(...[note, children && search(path, signal), children].filter(Boolean));
    return;
  }
  const url = address("value", { path });
  const held = node.stat.bytes > 0 ? await read(url, signal) : { bytes: new Uint8Array(), text: "" };
  const about = [history(path, node, held.text, reload, signal), section("Metadata", metadata(node), await watchers(path, signal)), section("ACL", aclTable(node.acl))];
  const shown = node.stat.bytes > 0 ? value(held, url) : none(node);
  const halves = children ? [[children, sizes(path, signal)], [section("Value", ...shown), about]] : [section("Value", ...shown), about];
  part.append(...[actions(path, node, held.text, reload), node.stat.children > 0 && search(path, signal), make("div", { class: "halves" }, halves.map((half) => make("div", { class: "stack" }, half)))].filter(Boolean));
}

const none = (node) => [make("p", { class: "dim" }, node.has_value ? "The value is empty." : "This node has no value.")];

/** Renders the node's watchers. Returns null if there are none or the user lacks the operator role. */
async function watchers(path, signal) {
  const { count: number, sessions } = await get("watchers", { path }, signal).catch(() => ({ count: 0 }));
  if (number === 0) return null;
  const links = sessions.map((id) => [" ", make("a", { href: `#/sessions/${id}`, class: "mono" }, id)]);
  return make("p", { class: "watchers" }, `Watched by ${number === 1 ? "one client" : `${count(number)} clients`} on this member`, links.length > 0 && [":", links]);
}

/** Renders links to the node's ancestors. */
function breadcrumbs(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.slice(0, -1).map((name, index) => [" / ", nodeLink(`/${names.slice(0, index + 1).join("/")}`, name)]);
  return path !== "/" && make("p", null, nodeLink("/", "root"), links.flat());
}

function goTo(path) {
  const field = make("input", { id: "path", value: path, autocomplete: "off", spellcheck: "false", "aria-keyshortcuts": "/" });
  const form = make("form", null, make("label", { for: "path" }, "Go to"), field, make("button", null, "Open"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const target = field.value.trim();
    location.hash = nodeAddress(target.startsWith("/") ? target : `/${target}`);
  });
  return form;
}

/** Renders the paginated child list, with a form that jumps to a name. */
async function list(path, all, signal) {
  const columns = [
    ["Name", (child) => make("span", null, nodeLink(childPath(path, child.name), child.name), child.stat?.owner && [" ", chip("ephemeral")])],
    ["Children", (child) => (child.stat === null ? "no permission" : child.stat.children === 0 ? "" : count(child.stat.children)), "number"],
    ["Value", (child) => child.stat && (child.stat.bytes === 0 ? "" : size(child.stat.bytes)), "number"],
    ["Modified", (child) => child.stat && (child.stat.changed_ms === 0 ? "" : ago(child.stat.changed_ms)), "number"],
  ];
  const rows = make("div");
  const draw = async (after) => {
    const listAfter = (name) => get("children", { path, after: name }, signal);
    const first = await listAfter(after);
    const nothing = first.children.length === 0 && make("p", { class: "dim" }, "No children at or after this name.");
    rows.replaceChildren(make("div", null, nothing || pagedTable(columns, first, "children", (last) => listAfter(last.name), "short")));
  };
  await draw(null);
  const field = make("input", { id: "from", autocomplete: "off", spellcheck: "false" });
  const form = make("form", null, make("label", { for: "from" }, "Start at name"), field, make("button", null, "Show"));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      await draw(before(field.value));
    } catch (error) {
      if (!signal.aborted) rows.replaceChildren(make("p", { class: "user-text", role: "alert" }, error.message));
    }
  });
  return section(`${count(all)} ${all === 1 ? "child" : "children"}`, all > 20 && form, rows);
}

/** Returns a string that sorts just before `name`. The API lists the names after a cursor, so this cursor includes `name`. */
function before(name) {
  const letters = [...name];
  const last = letters.pop()?.codePointAt(0);
  if (last === undefined) return null;
  // Skip the surrogates, U+D800 to U+DFFF, which are not valid characters.
  const lower = last === 0xe000 ? 0xd7ff : last - 1;
  return lower < 1 ? letters.join("") : `${letters.join("")}${String.fromCodePoint(lower, 0x10ffff)}`;
}

function metadata({ stat }) {
  const at = (time, zxid) => (zxid === 0 ? "at cluster bootstrap" : `${formatTime(time)}, zxid ${count(zxid)}`);
  const owner = stat.owner && make("span", null, make("span", { class: "mono" }, stat.owner), " (the node is deleted when this session ends)");
  return definitionList([
    ["Created", at(stat.created_ms, stat.created_zxid)],
    ["Modified", at(stat.changed_ms, stat.changed_zxid)],
    ["Children", stat.children === 0 ? "none" : `${count(stat.children)}, last changed at zxid ${count(stat.children_zxid)}`],
    ["Versions", `value ${stat.version}, children ${stat.children_version}, ACL ${stat.acl_version}`],
    ["Ephemeral owner", owner],
  ]);
}

const PERMISSIONS = { c: "create", d: "delete", r: "read", w: "write", a: "admin" };

function aclTable(acl) {
  const everything = Object.keys(PERMISSIONS).length;
  const may = ({ permissions: letters }) => (letters.length === everything ? "all" : [...letters].map((letter) => PERMISSIONS[letter] ?? letter).join(", "));
  return table([["Identity", (entry) => make("span", { class: "user-text mono" }, entry.who)], ["Permissions", may]], acl, "short");
}
