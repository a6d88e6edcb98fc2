// Pages describe their elements with `make`, and `patch` changes only what differs. So an update keeps the focus, a
// selection and typed text, and replaces every event handler. Strings become text nodes, never HTML.

/** @typedef {{name: string, attributes: Record<string, any>, children: unknown[]}} View */

/** @type {WeakMap<Node, {key: string, view: View | null}>} */
const rendered = new WeakMap();

/**
 * Describes an element. Children are views, strings or arrays; `null`, `undefined` and `false` are skipped. The attribute
 * `key` identifies an element among its siblings, which otherwise its position does.
 * @type {(name: string, attributes?: Record<string, any> | null, ...children: unknown[]) => View}
 */
export const make = (name, attributes, ...children) => ({ name, attributes: attributes ?? {}, children });

/** @type {(value: unknown) => boolean} */
const isAbsent = (value) => value === null || value === undefined || value === false;

/** @type {(children: unknown[], prefix: string) => [key: string, child: View | string][]} */
const flatten = (children, prefix) => children.flatMap((/** @type {any} */ child, index) => {
  if (Array.isArray(child)) return flatten(child, `${prefix}${index}.`);
  if (isAbsent(child)) return [];
  return [typeof child === "object" ? [`${prefix}${child.name} ${child.attributes.key ?? index}`, child] : [prefix + index, String(child)]];
});

/** @type {(parent: Element, ...children: unknown[]) => void} */
export function patch(parent, ...children) {
  const wanted = new Map(flatten(children, ""));
  const kept = new Map();
  // Removing first leaves the others in order. Moving an element would take its focus.
  for (const node of [...parent.childNodes]) {
    const key = rendered.get(node)?.key ?? "";
    if (wanted.has(key)) kept.set(key, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [key, child] of wanted) {
    const node = kept.get(key) ?? create(child);
    if (typeof child !== "string") updateElement(node, child);
    else if (node.data !== child) node.data = child;
    rendered.set(node, { key, view: typeof child === "string" ? null : child });
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {View | string} child */
function create(child) {
  if (typeof child === "string") return new Text();
  return ["svg", "path"].includes(child.name) ? document.createElementNS("http://www.w3.org/2000/svg", child.name) : document.createElement(child.name);
}

/** @type {(element: any, view: View) => void} */
function updateElement(element, view) {
  const before = rendered.get(element)?.view;
  if (before === view) return;
  patch(element, ...view.children);
  for (const name of Object.keys({ ...before?.attributes, ...view.attributes })) {
    const value = view.attributes[name];
    if (name === "key" || value === before?.attributes[name]) continue;
    // The content security policy forbids the attribute `style`, and a field ignores its attributes once it was edited.
    if (name === "style") element.style.cssText = value;
    else if (name.startsWith("on") || name === "value" || name === "checked") {
      if (element[name] !== value) element[name] = value;
    } else if (isAbsent(value)) element.removeAttribute(name);
    else element.setAttribute(name, value);
  }
}
