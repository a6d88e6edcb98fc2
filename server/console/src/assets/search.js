// Searches the node names and values in a subtree.

import { button, count, get, make, nodeLink, table, tableBody } from "./common.js";

const GAPS = {
  undecoded: "Values that could not be decoded",
  binary: "Binary values that were searched only as raw bytes",
  denied: "Nodes that you may not read",
};

export function search(path, signal) {
  const field = make("input", { id: "search-text", autocomplete: "off", spellcheck: "false", type: "search" });
  const found = make("div", { "aria-live": "polite" });
  const form = make("form", null, make("label", { for: "search-text" }, "Search subtree"), field, make("button", null, "Search"));
  let running = new AbortController();
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    running.abort();
    running = new AbortController();
    if (field.value !== "") await scan(path, field.value, found, AbortSignal.any([signal, running.signal]));
  });
  return make("div", { class: "search" }, form, found);
}

async function scan(path, text, part, signal) {
  const columns = [["Node", (hit) => nodeLink(hit.path)], ["Match in value", (hit) => hit.value && make("span", { class: "user-text dim" }, hit.value), "prose"]];
  const rows = table(columns, []);
  const progress = make("p");
  let [seen, hits, after, isOn] = [0, 0, null, true];
  const gaps = { undecoded: 0, binary: 0, denied: 0 };
  const stop = button("Stop", () => { isOn = false; });
  part.replaceChildren(make("section", null, progress, rows), stop);
  try {
    do {
      const next = await get("search", { path, text, after }, signal);
      seen += next.seen;
      hits += next.found.length;
      after = next.after;
      if (next.found.length > 0) rows.append(tableBody(columns, next.found));
      progress.textContent = `${count(hits)} found in ${count(seen)} nodes${after === null ? "." : " so far …"}`;
      for (const [kind, label] of Object.entries(GAPS)) {
        gaps[kind] += next[kind] ?? 0;
        if (gaps[kind] > 0) progress.append(` ${label}: ${count(gaps[kind])}.`);
      }
    } while (after !== null && isOn && hits < 500);
  } catch (error) {
    if (!signal.aborted) progress.textContent = error.message;
  }
  stop.remove();
}
