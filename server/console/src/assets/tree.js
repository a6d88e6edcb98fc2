// The Tree page: the expandable tree (treeview.js) beside the selected node (node.js).

import { field, form, nodeAddress, nodeLink, title } from "./common.js";
import { nodeDetails } from "./node.js";
import { TreeView } from "./treeview.js";
import { make } from "./view.js";

/** @param {{segments: string[], state: {view?: TreeView, selected?: {path: string}}}} page */
export function tree({ segments, state }) {
  const path = `/${segments.join("/")}`.replace(/(.)\/$/, "$1");
  const view = (state.view ??= new TreeView());
  if (state.selected?.path !== path) {
    if (state.selected) view.element.focus({ preventScroll: true });
    state.selected = { path };
    view.select(path);
  }
  /** @param {{path: string}} values */
  const open = ({ path }) => {
    location.hash = nodeAddress(path.trim().replace(/^\/?/, "/"));
    view.element.focus();
  };
  const goTo = form(open, field("Go to", { name: "path", value: path, "aria-keyshortcuts": "/" }), make("button", null, "Open"));
  return make("div", { class: "browser" },
    make("section", { class: "outline" }, goTo, view.render()),
    make("div", { class: "details", key: path }, title(path === "/" ? "Tree" : path), breadcrumbs(path), nodeDetails(path, state.selected)));
}

/**
 * Renders links to the node's ancestors.
 * @param {string} path
 */
function breadcrumbs(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.slice(0, -1).map((name, index) => [" / ", nodeLink(`/${names.slice(0, index + 1).join("/")}`, name)]);
  return path === "/" ? "" : make("p", null, nodeLink("/", "root"), links.flat());
}
