// The dialogs that replace a value. Each shows the stored value beside the new one.

import { ask } from "./dialog.js";
import { difference } from "./diff.js";
import { make } from "./view.js";

const isJson = (text) => {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
};

/** Returns the text to store. A text area turns every line ending into LF, so this restores the one that most lines had. */
function edited(stored, { text }) {
  const before = stored.text ?? "";
  if (text === undefined || text === before.replace(/\r\n?/g, "\n")) return before;
  const hasCrlf = 2 * (before.split("\r\n").length - 1) > before.split("\n").length - 1;
  return hasCrlf ? text.replaceAll("\n", "\r\n") : text;
}

/** Opens the editor. `load` returns the stored `text` and its `seen`, and `save` gets that result and the new text. */
export function edit(name, load, save) {
  ask({
    title: name,
    label: "Save",
    load,
    body: (stored, draft) => [
      make("textarea", { name: "text", "aria-label": "New value", spellcheck: "false", rows: "12", value: draft.text ?? stored.text ?? "" }),
      isJson(stored.text ?? "") && !isJson(edited(stored, draft)) && make("p", { class: "notice warn" }, "The current value is valid JSON, but the new value is not."),
      difference(stored.text, edited(stored, draft), ["Stored value", "Your draft"]),
    ],
    submit: (stored, draft) => (stored.text === null && draft.text === undefined
      ? Promise.reject(new Error("The stored value is not text, and nothing was typed to replace it."))
      : save(stored, edited(stored, draft))),
    isDone: (stored, draft) => stored.text === edited(stored, draft),
    done: () => `Saved ${name}.`,
  });
}
