// Searches the node names and values in a subtree. That reads every node, so the results are not updated.

import { button, count, failure, field, form, formatTime, nodeLink, section, table } from "./common.js";
import { userName } from "./account.js";
import { get, update } from "./live.js";
import { make } from "./view.js";

const GAPS = {
  undecoded: "Values that could not be decoded",
  binary: "Binary values that were searched only as raw bytes",
  denied: "Nodes that you may not read",
};
/** A search pauses after this many further matches. */
const HITS_MAX = 500;
const COLUMNS = [["Node", (hit) => nodeLink(hit.path)], ["Match in value", (hit) => hit.value && make("span", { class: "user-text dim" }, hit.value), "prose"]];

/** The last search. It outlasts the page, so that the user can return from a match. */
let last = null;

export function search(path) {
  const begin = ({ text }) => {
    last = text === "" ? null : { path, user: userName(), text, time: Date.now(), hits: [], seen: 0, undecoded: 0, binary: 0, denied: 0 };
    if (last !== null) scan(last);
    update();
  };
  const own = last?.path === path && last.user === userName() ? last : null;
  const input = field("Search subtree", { name: "text", type: "search", value: own?.text ?? "", placeholder: "text, port=8081 or --name 'db-*'" });
  return make("div", { class: "search" }, form(begin, input, make("button", null, "Search")), own && results(own));
}

function results(search) {
  const { hits, seen, after, isRunning, error } = search;
  const ending = isRunning ? " so far …" : after === null ? "." : ". The search has paused before the end of the subtree.";
  const gaps = Object.entries(GAPS).map(([kind, label]) => search[kind] > 0 && ` ${label}: ${count(search[kind])}.`);
  return section(null,
    error ? failure(error) : make("p", { role: "status" }, `${count(hits.length)} found in ${count(seen)} nodes${ending}`, gaps),
    make("p", { class: "dim" }, `Searched at ${formatTime(search.time)}. The results are not updated.`),
    (isRunning || after) && button(isRunning ? "Stop" : "Continue", () => (isRunning ? (search.limit = 0) : scan(search))),
    search.table);
}

async function scan(search) {
  Object.assign(search, { isRunning: true, error: null, limit: search.hits.length + HITS_MAX });
  try {
    while (search === last && search.after !== null && search.hits.length < search.limit) {
      const next = await get("search", { path: search.path, text: search.text, after: search.after });
      for (const kind of ["seen", ...Object.keys(GAPS)]) search[kind] += next[kind] ?? 0;
      search.hits.push(...next.found);
      search.after = next.after;
      if (next.found.length > 0) search.table = table(COLUMNS, search.hits);
      update();
    }
  } catch (error) {
    search.error = error;
  }
  search.isRunning = false;
  update();
}
