// The expandable tree, which follows the WAI-ARIA tree view pattern. Only the rows on screen are in the document, so the
// tree itself has the focus, and `aria-activedescendant` names the active row. The selected node is the one in the URL.

import { chip, count, field, formatTime, nodeAddress, size } from "./common.js";
import { ask, report } from "./dialog.js";
import { live, update } from "./live.js";
import { Outline } from "./outline.js";
import { Previews } from "./previews.js";
import { make } from "./view.js";

/** @typedef {import("./outline.js").Row} Row */

/** The height of a row in pixels. It follows the browser's font size. */
const ROW_HEIGHT = Math.round(1.75 * parseFloat(getComputedStyle(document.documentElement).fontSize));
/** The number of rows rendered beyond each edge, so that scrolling shows no gap. */
const OVERSCAN = 5;
/** After a pause of this many milliseconds, typing starts a new name. */
const TYPING_TIMEOUT = 700;

export class TreeView {
  /** @type {Row[]} */
  #rows = [];
  #activeIndex = 0;
  #selectedPath = "/";
  #typed = { text: "", time: 0 };
  #inputs = Promise.resolve();
  #outline = new Outline(() => this.#replaceRows());
  #previews = new Previews();
  /** Stands in for the element while it is not in the document. */
  #detached = document.createElement("div");

  get element() {
    return document.getElementById("tree") ?? this.#detached;
  }

  /**
   * Selects a node, expands it and scrolls to it.
   * @param {string} path
   */
  select(path) {
    this.#selectedPath = path;
    this.#enqueue(async () => {
      await this.#outline.reveal(path);
      const index = this.#indexOf(path);
      if (index < 0) return;
      // Centre a node that was off screen, so that its neighbours and children are visible too.
      const offset = index * ROW_HEIGHT - this.element.scrollTop;
      if (offset <= -ROW_HEIGHT || offset >= this.element.clientHeight) this.element.scrollTop += offset - this.element.clientHeight / 2;
      this.#moveTo(index);
    });
  }

  /** Reads the rows on screen again. */
  async #refresh() {
    await this.#inputs;
    // There are no rows if the member was unavailable when the page opened.
    if (this.#rows.length === 0) await this.#outline.reveal(this.#selectedPath);
    else await this.#outline.refresh(this.#rows.slice(...this.#visibleRange()));
  }

  /**
   * Handles inputs in order, so that a key pressed while children are loading applies to those children.
   * @param {() => void | Promise<void>} action
   */
  #enqueue(action) {
    this.#inputs = this.#inputs.then(action).catch((error) => report(error.message, "bad"));
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (event.ctrlKey || event.metaKey || event.altKey || this.#rows.length === 0) return;
    const page = Math.floor(this.element.clientHeight / ROW_HEIGHT) - 1;
    /** @type {Record<string, ((row: Row) => void | Promise<void>) | undefined>} */
    const actions = {
      ArrowDown: () => this.#moveTo(this.#activeIndex + 1),
      ArrowUp: () => this.#moveTo(this.#activeIndex - 1),
      PageDown: () => this.#moveTo(this.#activeIndex + page),
      PageUp: () => this.#moveTo(this.#activeIndex - page),
      Home: () => this.#moveTo(0),
      End: () => this.#moveTo(this.#rows.length - 1),
      ArrowRight: (row) => (row.isExpanded ? this.#moveTo(this.#activeIndex + 1) : this.#toggle(row)),
      ArrowLeft: (row) => (row.isExpanded ? this.#toggle(row) : this.#moveTo(this.#indexOf(row.parent?.path))),
      Enter: (row) => this.#activate(row),
      " ": (row) => this.#activate(row),
    };
    // No name contains a slash, which is the shortcut for "Go to".
    const isCharacter = event.key.length === 1 && event.key !== "/";
    const action = actions[event.key] ?? (isCharacter ? () => this.#typeAhead(event) : null);
    if (action === null) return;
    event.preventDefault();
    this.#enqueue(() => action(this.#rows[this.#activeIndex]));
  }

  /**
   * @param {MouseEvent} event
   * @param {string} key
   */
  #onClick(event, key) {
    // With a modifier key, the browser opens the link elsewhere.
    if (event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    const isOnToggle = event.target instanceof Element && event.target.matches("[aria-expanded] > .toggle");
    this.#enqueue(() => {
      const index = this.#indexOf(key);
      if (index < 0) return;
      this.#moveTo(index);
      return isOnToggle ? this.#toggle(this.#rows[index]) : this.#activate(this.#rows[index]);
    });
  }

  /** @param {Row} row */
  async #toggle({ key, isExpanded }) {
    if (isExpanded === true) await this.#outline.collapse(key);
    if (isExpanded === false) await this.#outline.expand(key);
  }

  /** @param {Row} row */
  async #activate(row) {
    const { kind, key, parent } = row;
    if (key === this.#selectedPath) {
      await this.#toggle(row);
    } else if (kind === "node") {
      location.hash = nodeAddress(key);
    } else if (kind === "more" && parent !== null) {
      const index = this.#activeIndex;
      await this.#outline.extend(parent);
      this.#moveTo(index);
    } else if (kind === "start" && parent !== null) {
      ask({
        title: `Children of ${parent.path}`,
        label: "Show",
        body: () => [make("p", { class: "dim" }, "Enter a name or its first characters. Leave the field empty to start at the first child."), field("Start at name", { name: "start" })],
        submit: (_, { start }) => this.#outline.expand(parent.path, start),
        done: () => {},
      });
    }
  }

  /**
   * Moves to the next loaded node whose name starts with the typed characters.
   * @param {KeyboardEvent} event
   */
  #typeAhead({ key, timeStamp }) {
    const earlier = timeStamp - this.#typed.time < TYPING_TIMEOUT ? this.#typed.text : "";
    this.#typed = { text: earlier + key.toLowerCase(), time: timeStamp };
    // A longer prefix may still match the active row.
    const first = this.#activeIndex + (earlier === "" ? 1 : 0);
    const candidates = [...this.#rows.slice(first), ...this.#rows.slice(0, first)];
    const match = candidates.find(({ kind, text }) => kind === "node" && text.toLowerCase().startsWith(this.#typed.text));
    if (match !== undefined) this.#moveTo(this.#indexOf(match.key));
  }

  /** @param {string | undefined} key */
  #indexOf(key) {
    return this.#rows.findIndex((row) => row.key === key);
  }

  /**
   * Makes a row active, and scrolls it into view.
   * @param {number} index
   */
  #moveTo(index) {
    this.#activeIndex = Math.max(0, Math.min(index, this.#rows.length - 1));
    const top = this.#activeIndex * ROW_HEIGHT;
    this.element.scrollTop = Math.min(top, Math.max(this.element.scrollTop, top + ROW_HEIGHT - this.element.clientHeight));
    update();
  }

  #replaceRows() {
    const activeKey = this.#rows[this.#activeIndex]?.key;
    this.#rows = this.#outline.rows;
    const index = this.#indexOf(activeKey);
    // If the active node was deleted, the row that takes its place becomes active.
    this.#activeIndex = index >= 0 ? index : Math.min(this.#activeIndex, this.#rows.length - 1);
    update();
  }

  /** @returns {[start: number, end: number]} */
  #visibleRange() {
    const { scrollTop } = this.element;
    const start = Math.floor(scrollTop / ROW_HEIGHT) - OVERSCAN;
    const end = Math.ceil((scrollTop + innerHeight) / ROW_HEIGHT) + OVERSCAN;
    return [Math.max(0, Math.min(start, this.#rows.length)), Math.min(end, this.#rows.length)];
  }

  render() {
    live("tree", () => this.#refresh().then(() => true));
    const [start, end] = this.#visibleRange();
    this.#previews.request(this.#rows.slice(start, end));
    const indexes = Array.from({ length: end - start }, (_, offset) => start + offset);
    const active = this.#rows[this.#activeIndex];
    // Screen readers need the active row even when it is off screen.
    if (active && this.#activeIndex < start) indexes.unshift(this.#activeIndex);
    if (active && this.#activeIndex >= end) indexes.push(this.#activeIndex);
    return make("div", {
      id: "tree", role: "tree", "aria-label": "Nodes", tabindex: "0", "aria-activedescendant": active && idOf(active), style: `--row-height: ${ROW_HEIGHT}px`,
      onkeydown: (/** @type {KeyboardEvent} */ event) => this.#onKey(event), onscroll: update,
    }, make("div", { role: "none", style: `height: ${this.#rows.length * ROW_HEIGHT}px` }, indexes.map((index) => this.#renderRow(index))));
  }

  /**
   * A node's row is a link, so the browser can copy its address or open it in a new tab.
   * @param {number} index
   */
  #renderRow(index) {
    const row = this.#rows[index];
    const { kind, key, text, parent, stat } = row;
    const id = idOf(row);
    const isChild = kind === "node" && parent !== null;
    return make("a", {
      key, id, role: "treeitem", class: index === this.#activeIndex ? `${kind} active` : kind, tabindex: "-1", href: kind === "node" && nodeAddress(key),
      style: `--level: ${row.level}; top: ${index * ROW_HEIGHT}px`,
      title: stat?.changed_ms ? `${text}\n${size(stat.bytes)}, modified ${formatTime(stat.changed_ms)}` : text,
      "aria-label": text, "aria-describedby": `summary-${id}`, "aria-level": row.level,
      "aria-expanded": row.isExpanded !== null && String(row.isExpanded), "aria-selected": kind === "node" && String(key === this.#selectedPath),
      // Screen readers cannot count rows that are not in the document. A size of -1 means unknown.
      "aria-posinset": isChild && row.index + 1, "aria-setsize": isChild && (parent.hasMore || parent.start !== "" ? -1 : parent.children.length),
      onclick: (/** @type {MouseEvent} */ event) => this.#onClick(event, key), onfocus: () => this.element.focus({ preventScroll: true }),
    },
    make("span", { class: "toggle", "aria-hidden": "true" }),
    make("span", { class: "name" }, text),
    make("span", { class: "summary", id: `summary-${id}` },
      isChild && stat === null && chip("no permission", "warn"),
      stat?.owner && chip("ephemeral"),
      make("span", { class: "preview" }, this.#previews.text(row)),
      stat !== null && stat.children > 0 && make("span", null, `${count(stat.children)} ${stat.children === 1 ? "child" : "children"}`)));
  }
}

/** @param {Row} row */
const idOf = ({ key }) => `row-${encodeURIComponent(key)}`;
