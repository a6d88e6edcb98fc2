// A side-by-side line diff of two texts.

import { make } from "./view.js";

/** The maximum number of line pairs compared. Beyond it, the whole changed range is shown as removed and added. */
const PAIRS_MAX = 4_000_000;
/** The number of unchanged context lines around a change. */
const CONTEXT_LINES = 3;

/** A text is null if the value is binary. */
export function difference(before, after, [left, right] = ["Before", "After"]) {
  if (before === null || after === null) return make("p", { class: "dim" }, `${before === null ? left : right}: binary data, which cannot be displayed.`);
  if (before === after) return make("p", { class: "dim" }, "No changes.");
  const rows = folded(pairs(before.split("\n"), after.split("\n")));
  const cell = (line, kind) => make("td", { class: line === null ? "" : kind }, line);
  const lines = rows.map(([old, now]) => {
    if (old === SKIPPED) return make("tr", null, make("td", { colspan: "2", class: "dim" }, `${now} unchanged lines`));
    return make("tr", null, cell(old, old === now ? "" : "removed"), cell(now, old === now ? "" : "added"));
  });
  const head = make("tr", null, make("th", { scope: "col" }, left), make("th", { scope: "col" }, right));
  return make("table", { class: "difference" }, make("thead", null, head), make("tbody", null, lines));
}

const SKIPPED = Symbol("skipped");

/** Aligns the lines as `[old, new]` rows. One side is `null` where a line was only added or only removed. */
function pairs(old, now) {
  let head = 0;
  while (head < old.length && head < now.length && old[head] === now[head]) head += 1;
  let tail = 0;
  while (tail < old.length - head && tail < now.length - head && old.at(-1 - tail) === now.at(-1 - tail)) tail += 1;
  const equal = (lines) => lines.map((line) => [line, line]);
  const middle = changed(old.slice(head, old.length - tail), now.slice(head, now.length - tail));
  return [...equal(old.slice(0, head)), ...middle, ...equal(old.slice(old.length - tail))];
}

function changed(old, now) {
  const rows = [];
  let [removed, added] = [[], []];
  const flush = () => {
    for (let index = 0; index < Math.max(removed.length, added.length); index += 1) rows.push([removed[index] ?? null, added[index] ?? null]);
    [removed, added] = [[], []];
  };
  if (old.length * now.length > PAIRS_MAX) {
    [removed, added] = [old, now];
    flush();
    return rows;
  }
  // `common[i * width + j]` is the length of the longest common subsequence of `old[i..]` and `now[j..]`.
  const width = now.length + 1;
  const common = new Uint32Array((old.length + 1) * width);
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      common[i * width + j] = old[i] === now[j] ? common[(i + 1) * width + j + 1] + 1 : Math.max(common[(i + 1) * width + j], common[i * width + j + 1]);
    }
  }
  let [i, j] = [0, 0];
  while (i < old.length || j < now.length) {
    if (i < old.length && j < now.length && old[i] === now[j]) {
      flush();
      rows.push([old[i], now[j]]);
      i += 1;
      j += 1;
    } else if (j === now.length || (i < old.length && common[(i + 1) * width + j] >= common[i * width + j + 1])) {
      removed.push(old[i]);
      i += 1;
    } else {
      added.push(now[j]);
      j += 1;
    }
  }
  flush();
  return rows;
}

/** Collapses the unchanged lines that are not context for a change. */
function folded(rows) {
  const isNear = rows.map(() => false);
  rows.forEach(([old, now], index) => {
    if (old !== now) isNear.fill(true, Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
  });
  const shown = [];
  let skipped = 0;
  const skip = () => {
    if (skipped > 0) shown.push([SKIPPED, skipped]);
    skipped = 0;
  };
  rows.forEach((row, index) => {
    if (!isNear[index]) {
      skipped += 1;
      return;
    }
    skip();
    shown.push(row);
  });
  skip();
  return shown;
}
