// Runs the user's changes. Each ends visibly: done, rejected with the reason, or unknown.
//
// A dialog loads what it is about to change, and keeps showing that state until the user has been told of a newer one.
// The write names that state, so the member rejects it if another client was faster.

import { button, formatTime } from "./common.js";
import { ApiError, live, refresh, update } from "./live.js";
import { make, patch } from "./view.js";

/** @typedef {Record<string, any>} Draft The fields that the user has edited, by name. */
/**
 * @typedef {object} Change
 * @property {string} title
 * @property {string} label The text of the button that confirms.
 * @property {(draft: Draft, previous?: any) => Promise<any>} [load] Returns the state to show. Its field `seen` identifies it.
 * @property {boolean} [isScan] Whether `load` reads too much to be polled.
 * @property {boolean} [followsDraft] Whether the result of `load` depends on the draft.
 * @property {(shown: any, draft: Draft) => unknown} body
 * @property {(shown: any, draft: Draft) => Promise<unknown>} submit
 * @property {(latest: any, draft: Draft) => boolean} [isDone] Recognizes the change, after its response was lost.
 * @property {boolean} [needsCheck] Whether `seen` covers more than the member checks, so that it is compared before the write.
 * @property {boolean} [isDeletion] Whether the change is done once `load` finds nothing.
 * @property {(draft: Draft) => string | void} done Called after success. Returns the text that reports it.
 */
/** @typedef {Change & {shown?: any, time: number, draft: Draft, error: string, isBusy: boolean, loads: number}} Dialog */

/** A preview of the draft waits this many milliseconds for further input. */
const TYPING_PAUSE = 300;

const element = /** @type {HTMLDialogElement} */ (document.querySelector("dialog"));
/** @type {Dialog | null} */
let open = null;
/** @type {{text: string, kind: string} | null} */
let result = null;
let needsFocus = false;

/** @type {(text: string | void, kind?: string) => void} */
export function report(text, kind = "good") {
  result = text ? { text, kind } : null;
  update();
}

/** @param {any} error */
const describe = (error) => (error.isUnknown ? `It is unknown whether the change took effect. ${error.message}` : error.message);

/**
 * Runs an action that needs no dialog, and reports the text that it returns, or its error.
 * @type {(title: string, action: () => Promise<string>) => Promise<void>}
 */
export async function act(title, action) {
  report(`${title}…`, "");
  await action().then(report, (error) => report(`${title}: ${describe(error)}`, "bad"));
  refresh();
}

/** @param {Change} change */
export function ask(change) {
  if (open !== null) return;
  open = { ...change, shown: change.load ? undefined : {}, time: 0, draft: {}, error: "", isBusy: false, loads: 0 };
  needsFocus = true;
  report();
  reload(open);
}

/**
 * Shows the present state. A failure keeps the earlier one, and with it the draft, and is returned.
 * @param {Dialog} dialog
 */
async function reload(dialog) {
  const number = ++dialog.loads;
  let failure = null;
  try {
    const shown = (await dialog.load?.(dialog.draft)) ?? {};
    if (number === dialog.loads) Object.assign(dialog, { shown, time: Date.now() });
  } catch (/** @type {any} */ error) {
    if (number === dialog.loads && !dialog.error.includes(error.message)) dialog.error = `${dialog.error} ${error.message}`.trim();
    failure = error;
  }
  update();
  return failure;
}

/** @param {Dialog} dialog */
async function write({ needsCheck, load, submit, shown, draft }) {
  if (needsCheck && (await load?.(draft))?.seen !== shown.seen) throw new ApiError(409, "conflict with a concurrent change");
  await submit(shown, draft);
}

/** @param {Dialog} dialog */
async function submit(dialog) {
  if (dialog.isBusy || dialog.shown === undefined) return;
  Object.assign(dialog, { isBusy: true, error: "" });
  update();
  /** @type {any} */
  let failure = await write(dialog).then(() => null, (error) => error);
  if (failure !== null) dialog.error = describe(failure);
  if (failure instanceof ApiError && dialog.load && (failure.isUnknown || [404, 409].includes(failure.status))) {
    const before = dialog.shown;
    const error = await reload(dialog);
    const isDone = error === null ? dialog.isDone?.(dialog.shown, dialog.draft) : dialog.isDeletion && error.status === 404;
    if (failure.isUnknown && isDone) failure = null;
    else if (dialog.shown.seen !== before.seen) dialog.error += "\nThe dialog now shows the present state: check it, and confirm again.";
  }
  dialog.isBusy = false;
  if (failure === null) {
    if (open === dialog) close();
    report(dialog.done(dialog.draft));
  } else if (open !== dialog) report(`${dialog.title}: ${describe(failure)}`, "bad");
  refresh();
}

const hasDraft = () => Object.keys(open?.draft ?? {}).length > 0;

function close() {
  open = null;
  element.close();
  update();
}

element.addEventListener("cancel", (event) => (hasDraft() ? event.preventDefault() : close()));
element.addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || open === null || !hasDraft()) return;
  event.preventDefault();
  open.error = "Choose Cancel to discard your input.";
  update();
});

/** @param {Dialog} dialog */
function form(dialog) {
  const { title, shown, draft, load } = dialog;
  const latest = load && shown && !dialog.isScan && !dialog.isBusy ? live(`dialog ${dialog.time}`, (previous) => load(draft, previous)) : null;
  const isOutdated = latest?.value !== undefined && latest.value.seen !== shown.seen;
  /** @param {{target: HTMLInputElement}} event */
  const oninput = ({ target }) => {
    draft[target.name] = target.type === "checkbox" ? target.checked : (target.files?.[0] ?? target.value);
    if (dialog.followsDraft) {
      const { loads } = Object.assign(dialog, { shown: {}, error: "", loads: dialog.loads + 1 });
      setTimeout(() => loads === dialog.loads && reload(dialog), TYPING_PAUSE);
    }
    update();
  };
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    submit(dialog);
  };
  // The second half of a double click must not confirm what the first has opened.
  const onclick = (/** @type {MouseEvent} */ event) => event.detail < 2;
  // Nor must a key that is held down.
  const onkeydown = (/** @type {KeyboardEvent} */ event) => !event.repeat || event.key !== "Enter" || event.target instanceof HTMLTextAreaElement;
  return make("form", { class: "stack", novalidate: "", oninput, onsubmit, onkeydown },
    make("h2", { class: "user-text" }, title),
    shown === undefined ? !dialog.error && make("p", { class: "dim" }, "Loading…") : [dialog.body(isOutdated ? shown : (latest?.value ?? shown), draft)],
    dialog.isScan && shown?.seen && make("p", { class: "dim" }, `As of ${formatTime(dialog.time)}. If this changes before you confirm, you are asked again.`),
    isOutdated && make("p", { class: "notice warn", role: "status" }, "Another client has changed this meanwhile. ", button("Show the present state", () => reload(dialog))),
    latest?.error && !dialog.error && make("p", { class: "notice warn user-text", role: "status" }, latest.error.message),
    dialog.error && make("p", { class: "user-text error", role: "alert" }, dialog.error),
    make("div", { class: "views" }, make("button", { class: "main", "aria-disabled": String(dialog.isBusy || shown === undefined), onclick }, dialog.label), button("Cancel", close)));
}

/** Renders the open dialog, if there is one, and the result of the last action. */
export function renderChanges() {
  patch(/** @type {Element} */ (document.getElementById("result")), result && make("p", { class: `notice user-text ${result.kind}` }, result.text, " ", button("Dismiss", () => report())));
  patch(element, open && form(open));
  if (open === null) return;
  element.ariaLabel = open.title;
  if (!element.open) element.showModal();
  if (needsFocus && open.shown !== undefined) {
    needsFocus = false;
    /** @type {HTMLElement} */ (element.querySelector("input, textarea, select, .main")).focus();
  }
}
