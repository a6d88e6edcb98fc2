// Shows a node's value as text, formatted JSON, YAML or a hex dump. The value is never interpreted as HTML.

import { fetchFrom, make, size } from "./common.js";
import { yaml } from "./yaml.js";

/** The maximum numbers of characters and bytes displayed. A link opens the full value. */
const TEXT_MAX = 100_000;
const HEX_MAX = 4096;

/** Fetches a value and returns its bytes and its text, which is null for binary data. */
export async function read(url, signal) {
  const bytes = new Uint8Array(await (await fetchFrom(url, { signal })).arrayBuffer());
  return { bytes, text: decode(bytes) };
}

/** Renders a value with buttons that switch between its views. */
export function value({ bytes, text }, url) {
  const views = [["Hex", () => ["hex", hex(bytes.subarray(0, HEX_MAX)), bytes.length > HEX_MAX]]];
  if (text !== null) {
    views.unshift(["Text", () => ["text", text.slice(0, TEXT_MAX), text.length > TEXT_MAX]]);
    const parts = text.length <= TEXT_MAX ? jsonTokens(text) : null;
    if (parts !== null) views.unshift(["JSON", () => ["text", prettyPrint(parts), false]], ["YAML", () => ["text", yaml(parts), false]]);
  }
  const shown = make("pre", { tabindex: "0", "aria-label": "Value" });
  const rest = make("p", { class: "dim", hidden: "" }, "The value is truncated.");
  const buttons = views.map(([name, view]) => {
    const button = make("button", { type: "button" }, name);
    button.addEventListener("click", () => {
      const [kind, content, isCut] = view();
      shown.className = kind;
      shown.textContent = content;
      rest.hidden = !isCut;
      for (const other of buttons) other.setAttribute("aria-pressed", String(other === button));
    });
    return button;
  });
  buttons[0].click();
  const whole = make("a", { href: url, target: "_blank", rel: "noopener" }, `Full value (${size(bytes.length)})`);
  return [make("div", { class: "views" }, buttons, whole), shown, rest];
}

/** Decodes bytes as UTF-8. Returns null if they are invalid or contain control characters. */
function decode(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // eslint-disable-next-line no-control-regex
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Splits a JSON object or array into tokens, or returns null for other text. Parsing would round large numbers and drop duplicate keys. */
function jsonTokens(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  return text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/g);
}

/** Pretty-prints JSON tokens. */
function prettyPrint(parts) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return parts.map((part, index) => {
    const [last, next] = [parts[index - 1], parts[index + 1]];
    switch (part) {
      case "{":
      case "[":
        depth += 1;
        return next === "}" || next === "]" ? part : part + line();
      case "}":
      case "]":
        depth -= 1;
        return last === "{" || last === "[" ? part : line() + part;
      case ",":
        return part + line();
      case ":":
        return ": ";
      default:
        return part;
    }
  }).join("");
}

/** Formats a hex dump with 16 bytes per line: offset, bytes and printable characters. */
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
