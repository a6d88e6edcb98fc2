// One-line previews of the values in the tree. Only rows on screen are fetched, and again only when their value changes.

import { size } from "./common.js";
import { update } from "./live.js";
import { loadValue } from "./value.js";

/** @typedef {import("./outline.js").Row} Row */

/** A larger value shows only its size, because a preview downloads the whole value. */
const BYTES_MAX = 64 * 1024;
const CHARACTERS_MAX = 120;
/** Beyond this number, the oldest preview is dropped. */
const CACHED_MAX = 2000;
/** Browsers open six connections to a host. The other three stay free for the user's actions. */
const REQUESTS_MAX = 3;

export class Previews {
  /** @type {Map<string, {zxid: number | undefined, text: string}>} */
  #cache = new Map();
  /** @type {Set<string>} */
  #inFlight = new Set();
  /** @type {Row[]} */
  #waiting = [];

  /**
   * Returns a row's preview, which is empty until it has been loaded.
   * @param {Row} row
   */
  text({ key, stat }) {
    if (stat === null || stat.bytes === 0) return "";
    if (stat.bytes > BYTES_MAX) return size(stat.bytes);
    return this.#cache.get(key)?.text ?? "";
  }

  /**
   * Loads the missing and outdated previews of `rows`, instead of any that are still waiting.
   * @param {Row[]} rows
   */
  request(rows) {
    this.#waiting = rows.filter(({ key, stat }) => {
      if (stat === null || stat.bytes === 0 || stat.bytes > BYTES_MAX) return false;
      return !this.#inFlight.has(key) && this.#cache.get(key)?.zxid !== stat.changed_zxid;
    });
    this.#startRequests();
  }

  #startRequests() {
    for (const row of this.#waiting.splice(0, REQUESTS_MAX - this.#inFlight.size)) this.#load(row);
  }

  /** @param {Row} row */
  async #load({ key, stat }) {
    this.#inFlight.add(key);
    // The next refresh of the tree reports the cause of a failure, and requests the preview again.
    const value = await loadValue(key).catch(() => null);
    this.#inFlight.delete(key);
    if (value !== null) {
      const text = value.text === null ? `binary, ${size(value.bytes.length)}` : oneLine(value.text);
      this.#cache.set(key, { zxid: stat?.changed_zxid, text });
      const [oldest] = this.#cache.keys();
      if (this.#cache.size > CACHED_MAX) this.#cache.delete(oldest);
      update();
    }
    this.#startRequests();
  }
}

/** @param {string} text */
function oneLine(text) {
  const characters = [...text.trim().replace(/\s+/g, " ")];
  return characters.slice(0, CHARACTERS_MAX).join("") + (characters.length > CHARACTERS_MAX ? "…" : "");
}
