// Measures the subtrees below a node, and lists the largest.

import { button, childPath, count, failure, formatTime, nodeLink, section, size, table } from "./common.js";
import { get, update } from "./live.js";
import { make } from "./view.js";

/** @typedef {{name: string, nodes: number, bytes: number, memory: number, denied: number}} Size */

const ROWS_MAX = 20;

/**
 * Renders a button that starts the measurement.
 * @param {string} path
 * @param {Record<string, any>} state
 */
export function sizes(path, state) {
  const show = (/** @type {unknown[]} */ ...result) => {
    state.sizes = result;
    update();
  };
  const columns = [
    ["Subtree", (/** @type {Size} */ child) => nodeLink(childPath(path, child.name), child.name)],
    ["Memory", (/** @type {Size} */ child) => size(child.memory), "number"],
    ["Data", (/** @type {Size} */ child) => size(child.bytes), "number"],
    ["Nodes", (/** @type {Size} */ child) => count(child.nodes) + (child.denied > 0 ? ` (${count(child.denied)} not readable)` : ""), "number"],
  ];
  const measure = async () => {
    /** @type {Size[]} */
    let largest = [];
    /** @type {Size | undefined} */
    let current;
    /** @type {string | null} */
    let after = null;
    let [nodes, bytes] = [0, 0];
    let subtrees = 0;
    do {
      /** @type {{children: Size[], after: string | null}} */
      const part = await get("sizes", { path, after });
      for (const child of part.children) {
        [nodes, bytes] = [nodes + child.nodes, bytes + child.bytes];
        if (current?.name === child.name) {
          current = { name: child.name, nodes: current.nodes + child.nodes, bytes: current.bytes + child.bytes, memory: current.memory + child.memory, denied: current.denied + child.denied };
          largest = largest.filter(({ name }) => name !== child.name);
        } else {
          current = child;
          subtrees += 1;
        }
        largest.push(current);
      }
      largest = largest.sort((one, other) => other.memory - one.memory || other.nodes - one.nodes).slice(0, ROWS_MAX);
      after = part.after;
      const total = `${size(bytes)} in ${count(nodes)} nodes below this one${after === null ? "." : " so far …"}`;
      const omitted = subtrees > ROWS_MAX && ` The largest ${ROWS_MAX} of ${count(subtrees)} subtrees are shown.`;
      show(make("p", null, total, omitted), table(columns, largest), make("p", { class: "dim" }, `Measured at ${formatTime(Date.now())}. The sizes are not updated.`));
    } while (after !== null);
  };
  return section("Largest subtrees", button("Measure sizes", () => measure().catch((error) => show(failure(error)))), make("div", { "aria-live": "polite" }, state.sizes));
}
