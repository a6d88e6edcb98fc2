// Shows a node's value as text, formatted JSON, YAML, a hex dump, or as the member has decoded it. The value is never interpreted as HTML.

import { button, size } from "./common.js";
import { formatJson, jsonTokens } from "./json.js";
import { address, get, request, update } from "./live.js";
import { make } from "./view.js";
import { yaml } from "./yaml.js";

/** @typedef {{note: string, text: string | null, is_truncated: boolean}} Decoded */
/** @typedef {{bytes: Uint8Array, text: string | null, decoded?: Decoded}} Value */
/** @typedef {() => {content: unknown, isTruncated: boolean}} View */
/** @typedef {Value & {stat: import("./branch.js").Stat, seen: number, has_value: boolean, acl: import("./node.js").AclEntry[], denied?: boolean}} Znode */

/** The maximum numbers of characters and bytes displayed. A link opens the full value. */
const TEXT_MAX = 100_000;
const HEX_MAX = 4096;

/**
 * Fetches a value and returns its bytes and its text, which is null for binary data.
 * @type {(path: string, signal?: AbortSignal) => Promise<Value>}
 */
export async function loadValue(path, signal) {
  const bytes = new Uint8Array(await request("value", { path }, { signal }));
  return { bytes, text: decode(bytes) };
}

/**
 * Fetches a node, and its value if that has changed. The zxid is read first, so an edit never overwrites an unseen value.
 * @type {(path: string, previous?: Znode, signal?: AbortSignal) => Promise<Znode>}
 */
export async function loadNode(path, previous, signal) {
  const node = await get("node", { path }, signal);
  node.seen = node.stat.changed_zxid;
  if (node.denied || node.stat.bytes === 0) return { ...node, bytes: new Uint8Array(), text: "" };
  if (previous && previous.seen === node.seen && !previous.denied) return { ...previous, ...node };
  const value = await loadValue(path, signal);
  return { ...node, ...value, decoded: value.text === null ? await get("decoded", { path }, signal) : undefined };
}

/**
 * Renders a value, with buttons that switch between its views. Formatting a large value is slow, so `state` keeps the result.
 * @type {(path: string, node: Znode, state: Record<string, any>) => unknown}
 */
export function valueViewer(path, node, state) {
  if (node.bytes.length === 0) return make("p", { class: "dim" }, node.has_value ? "The value is empty." : "This node has no value.");
  if (state.viewer?.bytes === node.bytes) return state.viewer.view;
  const views = viewsOf(node);
  const [name, view] = [...views].find(([name]) => name === state.chosenView) ?? [...views][0];
  const { content, isTruncated } = view();
  const buttons = [...views.keys()].map((other) => {
    const choice = button(other, () => {
      Object.assign(state, { chosenView: other, viewer: null });
      update();
    });
    Object.assign(choice.attributes, { key: other, "aria-pressed": String(other === name) });
    return choice;
  });
  state.viewer = { bytes: node.bytes, view: make("div", null,
    make("div", { class: "views" }, buttons, make("a", { href: address("value", { path }), target: "_blank", rel: "noopener" }, `Full value (${size(node.bytes.length)})`)),
    make("pre", { tabindex: "0", "aria-label": "Value", class: name === "Hex" && "hex" }, content),
    isTruncated && make("p", { class: "dim" }, "The value is truncated."),
    node.decoded?.note && make("p", { class: "dim" }, node.decoded.note)) };
  return state.viewer.view;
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
