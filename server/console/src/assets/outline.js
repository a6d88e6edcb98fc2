// The state of the expandable tree: which nodes are expanded, and the flat list of rows that results. treeview.js renders it.

import { childPath, count } from "./common.js";
import { get, isRejection } from "./live.js";
import { Branch } from "./branch.js";

/**
 * @typedef {object} Row
 * @property {"node" | "start" | "more" | "note"} kind A node, one of the two commands of a long list, or a message.
 * @property {string} key Identifies the row across updates. A node's key is its path.
 * @property {string} text
 * @property {number} level 1 for the top row.
 * @property {Branch | null} parent
 * @property {number} index The position among the parent's loaded children.
 * @property {import("./branch.js").Stat | null} stat Null unless the row is a readable child.
 * @property {boolean | null} isExpanded Null if the row cannot be expanded.
 */

export class Outline {
  /** @type {Row[]} */
  rows = [];
  /** The path of the first row. It is not the root if the user may not list an ancestor of the selected node. */
  #top = "/";
  /** @type {Map<string, Branch>} The expanded nodes, by path. */
  #branches = new Map();
  #queue = Promise.resolve();
  #onChange;

  /** @param {() => void} onChange Called after `rows` has been replaced. */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  /**
   * Lists a node's children, beginning at the name `start`.
   * @param {string} path
   */
  expand(path, start = "") {
    return this.#update(async () => this.#branches.set(path, await this.#load(path, start)));
  }

  /** @param {string} path */
  collapse(path) {
    return this.#update(() => this.#branches.delete(path));
  }

  /** @param {Branch} branch */
  extend(branch) {
    return this.#update(() => branch.extend());
  }

  /**
   * Expands a node and its ancestors, as far as they exist.
   * @param {string} path
   */
  reveal(path) {
    return this.#update(async () => {
      let top = "/";
      let current = "/";
      for (const name of path.split("/").filter(Boolean)) {
        const child = childPath(current, name);
        if (!(await this.#find(current, name))) {
          if (!(await this.#isReadable(path))) break;
          // ACLs are not inherited, so a readable subtree can lie below a node that the user may not list.
          top = child;
        }
        if (child !== path) await this.#branches.get(current)?.refreshLeaf(name);
        current = child;
      }
      this.#top = top;
      await this.#open(current);
    });
  }

  /**
   * Reads the given rows again, with one request for each of their parents.
   * @param {Row[]} rows
   */
  async refresh(rows) {
    /** @type {Map<Branch, number>} */
    const firstIndexes = new Map();
    for (const row of rows) {
      if (row.parent !== null && !firstIndexes.has(row.parent)) firstIndexes.set(row.parent, row.index);
    }
    for (const [branch, index] of firstIndexes) await this.#update(() => branch.refresh(index));
    // A node that was selected as a leaf shows its first children as soon as it has any.
    for (const { key, isExpanded } of rows) {
      const branch = this.#branches.get(key);
      if (branch === undefined || isExpanded !== null) continue;
      if (this.rows.find((row) => row.key === key)?.isExpanded) await this.#update(() => branch.refresh(0));
    }
  }

  /**
   * Runs changes one at a time, so that a late response cannot undo a later action.
   * @param {() => unknown} change
   */
  #update(change) {
    const done = this.#queue.then(change).then(() => {
      this.rows = [];
      this.#addNode(this.#top, { name: this.#top, stat: null }, null, 0, 1);
      this.#onChange();
    });
    // The caller handles the error.
    this.#queue = done.catch(() => {});
    return done;
  }

  /**
   * @param {string} path
   * @param {string} start
   */
  async #load(path, start) {
    const branch = new Branch(path, start);
    await branch.extend();
    return branch;
  }

  /**
   * Expands a node unless it is expanded already, and returns its branch.
   * @param {string} path
   */
  async #open(path) {
    const branch = this.#branches.get(path) ?? (await this.#load(path, ""));
    this.#branches.set(path, branch);
    return branch;
  }

  /**
   * Expands a node so that it shows the child `name`. Returns false if the member does not list that child.
   * @param {string} path
   * @param {string} name
   */
  async #find(path, name) {
    if ((await this.#open(path)).has(name)) return true;
    // The child is either new or far down a long list. In a long list, skip the pages before it.
    for (const start of ["", name]) {
      const branch = await this.#load(path, start);
      if (branch.has(name)) {
        this.#branches.set(path, branch);
        return true;
      }
    }
    return false;
  }

  /** @param {string} path */
  async #isReadable(path) {
    try {
      await get("node", { path });
      return true;
    } catch (error) {
      if (isRejection(error)) return false;
      throw error;
    }
  }

  /**
   * Appends the rows of a node and of its expanded descendants.
   * @param {string} path
   * @param {import("./branch.js").Child} child
   * @param {Branch | null} parent
   * @param {number} index
   * @param {number} level
   */
  #addNode(path, { name, decoded_name, stat }, parent, index, level) {
    const branch = this.#branches.get(path);
    const isLeaf = stat?.children === 0;
    this.rows.push({ kind: "node", key: path, text: decoded_name ?? name, level, parent, index, stat, isExpanded: isLeaf ? null : branch !== undefined });
    if (isLeaf || branch === undefined) return;

    /** @type {(kind: Row["kind"], text: string, index: number) => void} */
    const add = (kind, text, index) => {
      this.rows.push({ kind, key: `${kind}:${path}`, text, level: level + 1, parent: branch, index, stat: null, isExpanded: null });
    };
    const loaded = branch.children.length;
    if (branch.start !== "") add("start", `Start at name… (now ${branch.start})`, 0);
    else if (branch.hasMore) add("start", "Start at name…", 0);
    branch.children.forEach((child, position) => this.#addNode(childPath(path, child.name), child, branch, position, level + 1));
    if (branch.hasMore) add("more", `Show more (${count(loaded)} shown)`, loaded);
    if (loaded === 0) add("note", branch.error ?? "No children to show", 0);
  }
}
