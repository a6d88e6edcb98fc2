// The Configuration page. `#/config/NAME` shows the value NAME and its revisions.

import { ago, button, count, field, formatTime, loaded, paged, section, size, table, title, userText } from "./common.js";
import { ask } from "./dialog.js";
import { difference } from "./diff.js";
import { edit } from "./editor.js";
import { denial, me } from "./account.js";
import { change, get, live, update } from "./live.js";
import { make } from "./view.js";

const pageOf = (name) => `#/config/${encodeURIComponent(name)}`;

export function config({ segments: [name], state }) {
  if (name) return [title(name), loaded(live(`setting ${name}`, (previous, signal) => load(name, previous, signal)), (value) => one(name, value, state), denial)];
  const columns = [["Name", ({ name }) => make("a", { href: pageOf(name), class: "user-text mono" }, name)], ["Revision", ({ revision }) => count(revision), "number"], ["Modified", ({ changed_ms: time }) => ago(time), "number"]];
  const nothing = [make("p", null, "There are no configuration values yet."), make("p", { class: "dim mono" }, "quorate config put orders.timeout 30s")];
  const list = ({ settings, showMore }) => section(null, settings.length === 0 ? nothing : table(columns, settings, "short", ({ name }) => name), showMore);
  return [title("Configuration"), make("div", { class: "views" }, me.may_write && button("New value", create)), loaded(paged(state, "settings", "settings", ({ name }) => name), list, denial)];
}

/** Loads a value. Its revisions can have megabytes, so they are loaded only after a change. */
async function load(name, previous, signal) {
  const { stat } = await get("node", { path: `/quorate/config/${name}` }, signal);
  if (previous?.seen === stat.changed_zxid && previous.childrenZxid === stat.children_zxid) return previous;
  const { current, revisions } = await get("setting", { name }, signal);
  return { ...current, seen: current.zxid, childrenZxid: stat.children_zxid, revisions };
}

function create() {
  ask({
    title: "New value",
    label: "Save",
    body: () => [field("Name", { name: "name", placeholder: "orders.timeout" }), make("textarea", { name: "value", "aria-label": "Value", rows: "8", spellcheck: "false" })],
    submit: (_, { name = "", value = "" }) => change("PUT", "setting", { name, seen: 0 }, value),
    done: ({ name }) => {
      location.hash = pageOf(name);
      return `Saved ${name}.`;
    },
  });
}

function one(name, now, state) {
  const { revisions } = now;
  const latest = (_, previous) => load(name, previous);
  const rollBack = (to) => ask({
    title: `Roll back to revision ${to.revision}`,
    label: "Roll back",
    load: latest,
    body: ({ text }) => difference(text, to.text, ["Stored value", `Revision ${to.revision}`]),
    submit: ({ seen }) => change("POST", "rollback", { name, seen, to: to.revision, to_seen: to.zxid }),
    isDone: ({ text }) => text !== null && text === to.text,
    done: () => `Rolled ${name} back to revision ${to.revision}.`,
  });
  const compare = ({ revision }) => {
    state.compared = revision;
    update();
  };
  const columns = [
    ["Revision", (revision) => button(String(revision.revision), () => compare(revision), `Show revision ${revision.revision}`)],
    ["Created", ({ time_ms: time }) => ago(time)],
    ["Size", ({ bytes }) => size(bytes), "number"],
    ["", (to) => (me.may_write && to.revision !== now.revision ? button("Roll back", () => rollBack(to), `Roll back to revision ${to.revision}`) : "")],
  ];
  const shown = revisions.find(({ revision }) => revision === state.compared) ?? revisions[0];
  const before = revisions.find(({ revision }) => revision < shown.revision);
  if (shown) shown.view ??= difference(before ? before.text : "", shown.text, [before ? `Revision ${before.revision}` : "No previous revision", `Revision ${shown.revision}`]);
  const rewrite = () => edit(name, latest, ({ seen }, text) => change("PUT", "setting", { name, seen }, text));
  return [
    make("div", { class: "views" }, make("a", { href: "#/config" }, "All values"), me.may_write && now.text !== null && button("Edit", rewrite)),
    section("Value", now.text === null ? make("p", null, "Binary data cannot be displayed.") : make("pre", { tabindex: "0" }, userText(now.text))),
    shown && section(`Revision ${shown.revision}, ${formatTime(shown.time_ms)}`, shown.view),
    section("Revisions", table(columns, revisions, "plain", ({ revision }) => revision)),
  ];
}
