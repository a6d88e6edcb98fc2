// The recent changes to a node and its descendants, as far back as the change log is retained.

import { ago, button, chip, count, formatTime, loaded, nodeLink, panel, section } from "./common.js";
import { ask } from "./dialog.js";
import { difference } from "./diff.js";
import { me } from "./account.js";
import { change, get, live, update } from "./live.js";
import { loadNode } from "./value.js";
import { make } from "./view.js";

/** The number of changes to show at first, and to add at a time. */
const PAGE_SIZE = 20;
const KINDS = { created: "good", deleted: "bad", changed: "" };

export function history(path, node, state) {
  const wanted = state.historyLength ?? PAGE_SIZE;
  const more = () => {
    state.historyLength = wanted + PAGE_SIZE;
    update();
  };
  const list = ({ changes, hasMore }) => [
    changes.length === 0 && make("p", { class: "dim" }, "The change log has no entries for this node."),
    make("ol", { class: "history" }, changes.map((one, index) => entry(one, changes.slice(index + 1).find((other) => other.path === one.path), path, node))),
    hasMore && button("Earlier changes", more),
  ];
  const source = () => live(`history ${path}`, (previous, signal) => load(path, wanted, previous, signal), String(wanted));
  return section(null, panel(state, "history", make("h2", null, "History"), () => loaded(source(), list)));
}

/** Loads the newest changes. A poll scans only the part of the change log that is new. */
async function load(path, wanted, previous, signal) {
  const known = previous?.wanted === wanted ? previous : { changes: [], zxid: 0, hasMore: false };
  let [changes, before, zxid] = [[], null, null];
  do {
    const page = await get("history", { path, before, since: known.zxid }, signal);
    zxid ??= page.zxid;
    changes.push(...page.changes.filter((one) => one.zxid <= zxid));
    before = page.before;
  } while (before !== null && changes.length < wanted);
  changes = changes.concat(known.changes);
  return { wanted, zxid, changes: changes.slice(0, wanted), hasMore: known.hasMore || before !== null || changes.length > wanted };
}

function entry(one, before, path, node) {
  const head = [chip(one.kind, KINDS[one.kind]), " ", one.path !== path && [nodeLink(one.path), " "], one.time_ms === null ? `at zxid ${count(one.zxid)}` : ago(one.time_ms)];
  const isComparable = one.kind === "changed" && one.text !== null && typeof before?.text === "string";
  one.view ||= isComparable ? difference(before.text, one.text) : Boolean(one.text) && make("pre", null, one.text);
  const restore = () => ask({
    title: `Restore an earlier value of ${path}`,
    label: "Restore",
    load: (_, previous) => loadNode(path, previous),
    body: ({ text }) => difference(text, one.text, ["Stored value", formatTime(one.time_ms)]),
    submit: ({ seen }) => change("PUT", "value", { path, seen }, one.text),
    isDone: ({ text }) => text === one.text,
    done: () => `Restored ${path}.`,
  });
  const mayRestore = me.may_write && one.path === path && one.text !== null && one.text !== node.text;
  return make("li", { key: `${one.zxid} ${one.kind} ${one.version} ${one.path}` }, make("div", null, head, mayRestore && [" ", button("Restore", restore, `Restore the value from ${formatTime(one.time_ms)}`)]), one.view);
}
