// Converts JSON tokens to YAML. Numbers keep their original notation.

/** A string is written without quotes only if it matches PLAIN and is not a YAML keyword. */
const PLAIN = /^[A-Za-z][A-Za-z0-9_./-]*(?: [A-Za-z0-9_./-]+)*$/;
const KEYWORDS = /^(?:true|false|null|yes|no|on|off|y|n)$/i;

const scalar = (token) => {
  if (!token.startsWith('"')) return token;
  const text = JSON.parse(token);
  return PLAIN.test(text) && !KEYWORDS.test(text) ? text : token;
};

export function yaml(tokens) {
  let at = 0;
  /** Consumes one value and returns its lines. If `isShort` is set, the value fits on the line of its key or dash. */
  const value = () => {
    const open = tokens[at];
    at += 1;
    if (open !== "{" && open !== "[") return { isShort: true, lines: [scalar(open)] };
    const close = open === "{" ? "}" : "]";
    const lines = [];
    while (tokens[at] !== close) {
      if (tokens[at] === ",") at += 1;
      let head = "-";
      if (open === "{") {
        head = `${scalar(tokens[at])}:`;
        at += 2;
      }
      const { isShort, lines: inner } = value();
      if (isShort) lines.push(`${head} ${inner[0]}`);
      else if (open === "[") lines.push(`- ${inner[0]}`, ...inner.slice(1).map((line) => `  ${line}`));
      else lines.push(head, ...inner.map((line) => `  ${line}`));
    }
    at += 1;
    return lines.length === 0 ? { isShort: true, lines: [open + close] } : { isShort: false, lines };
  };
  return value().lines.join("\n");
}
