// A text editor dialog that shows a diff before saving.

import { confirm, make } from "./common.js";
import { difference } from "./diff.js";

const isJson = (text) => {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
};

/** Opens the editor, and resolves to whether the new text was saved. */
export function edit(title, before, save) {
  const field = make("textarea", { "aria-label": "New value", spellcheck: "false", rows: "12" });
  field.value = before;
  const changes = make("div");
  const warning = make("p", { class: "error", hidden: "" }, "The current value is valid JSON, but the new value is not.");
  // A text area turns every line ending into LF, so restore the one that most lines had.
  const hasCrlf = 2 * (before.split("\r\n").length - 1) > before.split("\n").length - 1;
  const opened = field.value;
  const text = () => (field.value === opened ? before : field.value.replaceAll("\n", hasCrlf ? "\r\n" : "\n"));
  const show = () => {
    changes.replaceChildren(difference(before, text()));
    warning.hidden = !isJson(before) || isJson(field.value);
  };
  field.addEventListener("input", show);
  show();
  return confirm(title, "Save", () => save(text()), field, warning, changes);
}
