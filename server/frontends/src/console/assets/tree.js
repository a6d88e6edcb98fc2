// A node: its way from the root, its children page by page, its value, and what else is known of it.

import { address, ago, ask, below, chip, count, facts, make, moment, nodeAddress, nodeLink, pagedTable, section, size, table } from "./parts.js";
import { actions } from "./actions.js";
import { history } from "./history.js";
import { search } from "./search.js";
import { read, value } from "./value.js";

export async function tree({ part, title, words, signal, again }) {
  const path = `/${words.join("/")}`.replace(/(.)\/$/, "$1");
  part.replaceChildren(make("div", null, title(path === "/" ? "Tree" : path), way(path), goTo(path)));
  const node = await ask("node", { path }, signal);
  const children = node.stat.children > 0 && (await list(path, node.stat.children, signal));
  const url = address("value", { path });
  const held = node.stat.bytes > 0 ? await read(url, signal) : { bytes: new Uint8Array(), text: "" };
  const about = [history(path, node, held.text, again, signal), section("About this node", aboutNode(node), await followers(path, signal)), section("Who may do what", rights(node.acl))];
  const shown = node.stat.bytes > 0 ? value(held, url) : none(node);
  const halves = children ? [children, [section("Value", ...shown), about]] : [section("Value", ...shown), about];
  part.append(...[actions(path, node, held.text, again), node.stat.children > 0 && search(path, signal), make("div", { class: "halves" }, halves.map((half) => make("div", { class: "stack" }, half)))].filter(Boolean));
}

const none = (node) => [make("p", { class: "dim" }, node.has_value ? "The value is empty." : "This node has no value.")];

/** Who hears of the node's changes, for those who may know. */
async function followers(path, signal) {
  const { count: number, sessions } = await ask("watchers", { path }, signal).catch(() => ({ count: 0 }));
  if (number === 0) return null;
  const links = sessions.map((id) => [" ", make("a", { href: `#/sessions/${id}`, class: "mono" }, id)]);
  return make("p", { class: "watchers" }, `Watched by ${number === 1 ? "one client" : `${count(number)} clients`} of this member`, links.length > 0 && [":", links]);
}

/** Links to the nodes above this one. */
function way(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.slice(0, -1).map((name, index) => [" / ", nodeLink(`/${names.slice(0, index + 1).join("/")}`, name)]);
  return path !== "/" && make("p", null, nodeLink("/", "root"), links.flat());
}

function goTo(path) {
  const field = make("input", { id: "path", value: path, autocomplete: "off", spellcheck: "false", "aria-keyshortcuts": "/" });
  const form = make("form", null, make("label", { for: "path" }, "Go to"), field, make("button", null, "Open"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const wanted = field.value.trim();
    location.hash = nodeAddress(wanted.startsWith("/") ? wanted : `/${wanted}`);
  });
  return form;
}

/** The children from the first on, or from where somebody wants to begin. */
async function list(path, all, signal) {
  const columns = [
    ["Name", (child) => make("span", null, nodeLink(below(path, child.name), child.name), child.stat?.owner && [" ", chip("ephemeral")])],
    ["Children", (child) => (child.stat === null ? "not for you to see" : child.stat.children === 0 ? "" : count(child.stat.children)), "number"],
    ["Value", (child) => child.stat && (child.stat.bytes === 0 ? "" : size(child.stat.bytes)), "number"],
    ["Changed", (child) => child.stat && (child.stat.changed_ms === 0 ? "" : ago(child.stat.changed_ms)), "number"],
  ];
  const rows = make("div");
  const draw = async (after) => {
    const behind = (name) => ask("children", { path, after: name }, signal);
    const first = await behind(after);
    const nothing = first.children.length === 0 && make("p", { class: "dim" }, "No name from there on.");
    rows.replaceChildren(make("div", null, nothing || pagedTable(columns, first, "children", (last) => behind(last.name), "short")));
  };
  await draw(null);
  const field = make("input", { id: "from", autocomplete: "off", spellcheck: "false" });
  const form = make("form", null, make("label", { for: "from" }, "Names from"), field, make("button", null, "Show"));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      await draw(before(field.value));
    } catch (error) {
      if (!signal.aborted) rows.replaceChildren(make("p", { class: "told", role: "alert" }, error.message));
    }
  });
  return section(`${count(all)} ${all === 1 ? "child" : "children"}`, all > 20 && form, rows);
}

/** A name that stands right before this one in the list, which shows what is behind a name. */
function before(name) {
  const letters = [...name];
  const last = letters.pop()?.codePointAt(0);
  if (last === undefined) return null;
  // The letters from U+D800 to U+DFFF are none.
  const lower = last === 0xe000 ? 0xd7ff : last - 1;
  return lower < 1 ? letters.join("") : `${letters.join("")}${String.fromCodePoint(lower, 0x10ffff)}`;
}

function aboutNode({ stat }) {
  const at = (time, zxid) => (zxid === 0 ? "with the cluster" : `${moment(time)}, by transaction ${count(zxid)}`);
  const owner = stat.owner && make("span", null, make("span", { class: "mono" }, stat.owner), ": the node goes with it");
  return facts([
    ["Created", at(stat.created_ms, stat.created_zxid)],
    ["Value set", at(stat.changed_ms, stat.changed_zxid)],
    ["Children", stat.children === 0 ? "none" : `${count(stat.children)}, changed by transaction ${count(stat.children_zxid)}`],
    ["Versions", `value ${stat.version}, children ${stat.children_version}, rights ${stat.acl_version}`],
    ["Session", owner],
  ]);
}

const WORDS = { c: "create", d: "delete", r: "read", w: "write", a: "change rights" };

function rights(acl) {
  const everything = Object.keys(WORDS).length;
  const may = ({ permissions: letters }) => (letters.length === everything ? "everything" : [...letters].map((letter) => WORDS[letter] ?? letter).join(", "));
  return table([["Who", (entry) => make("span", { class: "told mono" }, entry.who)], ["May", may]], acl, "short");
}
