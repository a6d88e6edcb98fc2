// Shows a node's value as text, formatted JSON, YAML, a hex dump, or as the member has decoded it. The value is never interpreted as HTML.

import { button, fetchFrom, make, size } from "./common.js";
import { formatJson, jsonTokens } from "./json.js";
import { yaml } from "./yaml.js";

/** @typedef {{note: string, text: string | null, is_truncated: boolean}} Decoded */
/** @typedef {{bytes: Uint8Array, text: string | null, decoded?: Decoded}} Value */
/** @typedef {() => {content: Node | string, isTruncated: boolean}} View */

/** The maximum numbers of characters and bytes displayed. A link opens the full value. */
const TEXT_MAX = 100_000;
const HEX_MAX = 4096;

/**
 * Fetches a value and returns its bytes and its text, which is null for binary data.
 * @param {string} url
 * @param {AbortSignal} signal
 * @returns {Promise<Value>}
 */
export async function read(url, signal) {
  const bytes = new Uint8Array(await (await fetchFrom(url, { signal })).arrayBuffer());
  return { bytes, text: decode(bytes) };
}

/**
 * Creates a viewer with buttons that switch between a value's views. `update` keeps the chosen view and the scroll position.
 * @param {string} url The address of the full value.
 */
export function valueViewer(url) {
  /** @type {Value | null} */
  let shown = null;
  /** @type {Map<string, View>} */
  let views = new Map();
  let chosen = "";
  const buttons = ["Decoded", "JSON", "YAML", "Text", "Hex"].map((name) => button(name, () => {
    chosen = name;
    render();
  }, null));
  const link = make("a", { href: url, target: "_blank", rel: "noopener" });
  const output = make("pre", { tabindex: "0", "aria-label": "Value" });
  const truncated = make("p", { class: "dim" }, "The value is truncated.");
  const note = make("p", { class: "dim" });
  const body = make("div", null, make("div", { class: "views" }, buttons, link), output, truncated, note);
  const empty = make("div", { class: "dim" });

  const render = () => {
    const [name, view] = [...views].find(([name]) => name === chosen) ?? [...views][0];
    const { content, isTruncated } = view();
    output.classList.toggle("hex", name === "Hex");
    output.replaceChildren(content);
    truncated.hidden = !isTruncated;
    for (const element of buttons) {
      element.hidden = !views.has(element.textContent);
      element.setAttribute("aria-pressed", String(element.textContent === name));
    }
  };
  /** @param {Value | null} value */
  const update = (value) => {
    body.hidden = value === null || value.bytes.length === 0;
    empty.hidden = !body.hidden;
    empty.textContent = value === null ? "This node has no value." : "The value is empty.";
    if (value === null || value === shown) return;
    // Replacing the text would clear a selection that the user is about to copy.
    const selection = getSelection();
    if (selection?.isCollapsed === false && output.contains(selection.anchorNode)) return;
    shown = value;
    views = viewsOf(value);
    note.textContent = value.decoded?.note ?? "";
    note.hidden = note.textContent === "";
    link.textContent = `Full value (${size(value.bytes.length)})`;
    render();
  };
  return { element: make("div", null, body, empty), update };
}

/**
 * Returns the views that suit a value, with the default first.
 * @param {Value} value
 */
function viewsOf({ bytes, text, decoded }) {
  /** @type {Map<string, View>} */
  const views = new Map();
  if (decoded?.text) {
    const view = { content: decoded.text, isTruncated: decoded.is_truncated };
    views.set("Decoded", () => view);
  }
  if (text !== null) {
    const tokens = jsonTokens(text);
    if (tokens !== null) views.set("JSON", () => formatJson(tokens));
    if (tokens !== null && text.length <= TEXT_MAX) views.set("YAML", () => ({ content: yaml(tokens), isTruncated: false }));
    views.set("Text", () => ({ content: text.slice(0, TEXT_MAX), isTruncated: text.length > TEXT_MAX }));
  }
  views.set("Hex", () => ({ content: hex(bytes.subarray(0, HEX_MAX)), isTruncated: bytes.length > HEX_MAX }));
  return views;
}

/**
 * Decodes bytes as UTF-8. Returns null if they are invalid or contain control characters.
 * @param {Uint8Array} bytes
 */
function decode(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // eslint-disable-next-line no-control-regex
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/**
 * Formats a hex dump with 16 bytes per line: offset, bytes and printable characters.
 * @param {Uint8Array} bytes
 */
function hex(bytes) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += 16) {
    const part = [...bytes.subarray(start, start + 16)];
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const letters = part.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${letters}`);
  }
  return lines.join("\n");
}
