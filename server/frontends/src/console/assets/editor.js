// Changes a text: somebody sees what differs before it is saved.

import { confirm, make } from "./parts.js";
import { difference } from "./difference.js";

const isJson = (text) => {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
};

/** Resolves to whether `save` has taken a new text. */
export function edit(title, before, save) {
  const field = make("textarea", { "aria-label": "New value", spellcheck: "false", rows: "12" });
  field.value = before;
  const changes = make("div");
  const warning = make("p", { class: "refusal", hidden: "" }, "It was JSON, and is none any more.");
  const show = () => {
    changes.replaceChildren(difference(before, field.value));
    warning.hidden = !isJson(before) || isJson(field.value);
  };
  field.addEventListener("input", show);
  show();
  return confirm(title, "Save", () => save(field.value), field, warning, changes);
}
