// Indents and highlights JSON. It works on tokens, because parsing would round large numbers and drop duplicate keys.

import { make } from "./view.js";

/** Output beyond this many characters is truncated. Indentation makes deeply nested JSON much longer than its source. */
const OUTPUT_MAX = 300_000;
/** A value with more tokens is not highlighted, because one element for each token would be slow. */
const HIGHLIGHTED_TOKENS_MAX = 10_000;

/**
 * Splits a JSON object or array into tokens, or returns null for other text.
 * @param {string} text
 */
export function jsonTokens(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  return text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s[\]{},:"]+/g);
}

/**
 * Renders tokens with one member or element on each line.
 * @param {string[]} tokens
 */
export function formatJson(tokens) {
  const content = [];
  let plain = "";
  let length = 0;
  for (const { text, kind } of indent(tokens)) {
    const fitting = text.slice(0, OUTPUT_MAX - length);
    if (kind === undefined || tokens.length > HIGHLIGHTED_TOKENS_MAX) {
      plain += fitting;
    } else {
      content.push(plain, make("span", { class: `json-${kind}` }, fitting));
      plain = "";
    }
    length += text.length;
    if (length > OUTPUT_MAX) break;
  }
  content.push(plain);
  return { content, isTruncated: length > OUTPUT_MAX };
}

/**
 * Yields each token with its surrounding white space. Punctuation has no kind.
 * @param {string[]} tokens
 * @returns {Generator<{text: string, kind?: "key" | "string" | "literal"}>}
 */
function* indent(tokens) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [index, token] of tokens.entries()) {
    const previous = tokens[index - 1];
    const next = tokens[index + 1];
    if (token === "{" || token === "[") {
      depth += 1;
      yield { text: next === "}" || next === "]" ? token : token + line() };
    } else if (token === "}" || token === "]") {
      depth -= 1;
      yield { text: previous === "{" || previous === "[" ? token : line() + token };
    } else if (token === ",") {
      yield { text: token + line() };
    } else if (token === ":") {
      yield { text: ": " };
    } else if (next === ":") {
      yield { text: token, kind: "key" };
    } else {
      yield { text: token, kind: token.startsWith('"') ? "string" : "literal" };
    }
  }
}
