// The loaded children of one expanded node: a contiguous range of names, which grows one page at a time.

import { get, isRejection } from "./live.js";

/**
 * @typedef {object} Stat
 * @property {number} created_zxid
 * @property {number} changed_zxid
 * @property {number} children_zxid
 * @property {number} created_ms
 * @property {number} changed_ms
 * @property {number} version
 * @property {number} children_version
 * @property {number} acl_version
 * @property {string | null} owner
 * @property {number} bytes
 * @property {number} children
 */
/** @typedef {{name: string, decoded_name?: string, stat: Stat | null}} Child `stat` is null if the user may not read the child. */

export class Branch {
  /** @type {Child[]} */
  children = [];
  /** Whether more children follow the loaded ones. */
  hasMore = false;
  /** @type {string | null} Why the member rejected the last request. */
  error = null;

  /**
   * @param {string} path
   * @param {string} start The range begins at this name, or at the first child if it is empty.
   */
  constructor(path, start) {
    this.path = path;
    this.start = start;
  }

  /** @param {string} name */
  has(name) {
    return this.children.some((child) => child.name === name);
  }

  /** Appends the next page. */
  async extend() {
    const page = await this.#pageAt(this.children.length);
    this.children.push(...page.children);
    this.hasMore = page.more;
  }

  /**
   * Reads one page again, and keeps the children before and after it.
   * @param {number} index The position of the page's first child.
   */
  async refresh(index) {
    const page = await this.#pageAt(index);
    const last = page.children.at(-1);
    const later = page.more && last ? this.children.slice(index).filter(({ name }) => sortsAfter(name, last.name)) : [];
    const children = [...this.children.slice(0, index), ...page.children, ...later];
    // A partial list keeps its length. Otherwise "Show more" would move away whenever the user scrolled to it.
    const limit = this.hasMore ? Math.max(this.children.length, page.children.length) : Infinity;
    if (later.length === 0) this.hasMore = page.more;
    if (children.length > limit) this.hasMore = true;
    this.children = children.slice(0, limit);
  }

  /**
   * Reads a child again if it was listed as a leaf. An outdated count of zero would hide its new children.
   * @param {string} name
   */
  async refreshLeaf(name) {
    const index = this.children.findIndex((child) => child.name === name);
    if (this.children[index]?.stat?.children === 0) await this.refresh(index);
  }

  /**
   * Fetches the page that starts at a position. A rejection empties the branch, and a transient error is thrown.
   * @param {number} index
   * @returns {Promise<{children: Child[], more: boolean}>}
   */
  async #pageAt(index) {
    const after = this.children.slice(0, index).at(-1)?.name ?? cursorBefore(this.start);
    try {
      const page = await get("children", { path: this.path, after });
      this.error = null;
      return page;
    } catch (error) {
      if (!isRejection(error)) throw error;
      this.error = error.message;
      this.children = [];
      return { children: [], more: false };
    }
  }
}

/**
 * Compares names by code point, as the member does. The `>` operator compares UTF-16 units, which puts emoji elsewhere.
 * @param {string} name
 * @param {string} other
 */
function sortsAfter(name, other) {
  let index = 0;
  while (index < name.length && name[index] === other[index]) index += 1;
  return (name.codePointAt(index) ?? -1) > (other.codePointAt(index) ?? -1);
}

/**
 * Returns a string that sorts just before `name`. The API lists the names after a cursor, so this cursor includes `name`.
 * @param {string} name
 */
function cursorBefore(name) {
  const letters = [...name];
  const last = letters.pop()?.codePointAt(0);
  if (last === undefined) return null;
  // Skip the surrogates, U+D800 to U+DFFF, which are not valid characters.
  const lower = last === 0xe000 ? 0xd7ff : last - 1;
  return lower < 1 ? letters.join("") : `${letters.join("")}${String.fromCodePoint(lower, 0x10ffff)}`;
}
