// What all pages are built from. Text that users wrote reaches the page through `textContent` alone.

/** Makes an element. Children are elements or texts; `null` and `false` are left out. */
export function make(name, attributes, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (value !== null && value !== undefined && value !== false) element.setAttribute(key, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** A refusal, with the status that the member gave it. 0 is no answer at all. */
export class Refusal extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** The address of something that the member tells. */
export function address(what, wanted = {}) {
  const given = Object.entries(wanted).filter(([, value]) => value !== null && value !== undefined);
  return given.length === 0 ? `/api/${what}` : `/api/${what}?${new URLSearchParams(given)}`;
}

/** Asks the member. Throws a Refusal. */
export async function ask(what, wanted, signal) {
  return (await fetchFrom(address(what, wanted), { signal })).json();
}

/** Changes something. `body` is text, or an object that goes as JSON. Throws a Refusal. */
export async function change(method, what, wanted, body) {
  const isText = body === undefined || typeof body === "string";
  return fetchFrom(address(what, wanted), { method, headers: { "x-quorate-console": "1" }, body: isText ? body : JSON.stringify(body) });
}

/** Gets an answer that is no refusal. */
export async function fetchFrom(url, options) {
  let answer;
  try {
    answer = await fetch(url, options);
  } catch (error) {
    if (options?.signal?.aborted) throw error;
    throw new Refusal(0, "This member does not answer. What you see may be old.");
  }
  if (answer.ok) return answer;
  const text = await answer.text();
  let message = text;
  try {
    message = JSON.parse(text).message;
  } catch {
    // Plain text says it as it is.
  }
  throw new Refusal(answer.status, message);
}

/** Resolves after so many milliseconds, or when the page is left. */
export function pause(signal, milliseconds) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, milliseconds);
    signal.addEventListener("abort", () => { clearTimeout(timer); resolve(); }, { once: true });
  });
}

/**
 * Draws what the member tells, and again whenever it differs, until the page is left. A page that nobody sees follows nothing, and one
 * that was refused for good does not ask again. `wanted` says anew each time what to ask for.
 */
export async function follow(signal, what, wanted, draw) {
  const trouble = document.getElementById("trouble");
  let isFirst = true;
  while (!signal.aborted) {
    if (isFirst || !document.hidden) {
      try {
        draw(await ask(what, wanted(), signal));
        trouble.hidden = true;
        isFirst = false;
        await listen(signal, address(what, wanted()), draw);
      } catch (error) {
        if (signal.aborted) return;
        const isPassing = error.status === 0 || error.status === 503;
        if (isFirst && !isPassing) throw error;
        trouble.textContent = error.message;
        trouble.hidden = false;
        if (!isPassing) return;
      }
    }
    await pause(signal, 1000);
  }
}

/** Hears of each new answer, until there are none any more, or nobody looks. */
function listen(signal, url, draw) {
  return new Promise((resolve) => {
    const source = new EventSource(url);
    const end = () => {
      source.close();
      document.removeEventListener("visibilitychange", look);
      resolve();
    };
    const look = () => document.hidden && end();
    source.addEventListener("message", ({ data }) => draw(JSON.parse(data)));
    source.addEventListener("error", end);
    document.addEventListener("visibilitychange", look);
    signal.addEventListener("abort", end, { once: true });
  });
}

/** Puts new content into a part of the page. The keyboard stays where it was, and a marked text stays marked. */
export function redraw(part, ...children) {
  const selection = getSelection();
  if (!selection.isCollapsed && part.contains(selection.anchorNode)) return;
  const next = make("div", null, ...children);
  const open = new Set([...part.querySelectorAll("details[open]")].map((details) => details.dataset.key));
  for (const details of next.querySelectorAll("details")) details.open = open.has(details.dataset.key);
  if (next.isEqualNode(part)) return;
  const active = part.contains(document.activeElement) ? document.activeElement : null;
  part.replaceChildren(...next.childNodes);
  if (active !== null) {
    const same = [...part.querySelectorAll(active.localName)].find((element) => identity(element) === identity(active));
    same?.focus({ preventScroll: true });
  }
}

/** What tells a link, a button or a summary from others of its kind. */
const identity = (element) => element.getAttribute("href") ?? element.getAttribute("aria-label") ?? element.parentElement?.dataset.key ?? element.textContent;

/**
 * A table. Columns are `[title, cell]`, or `[title, cell, "number"]`, where `cell` makes a row's cell or text. On a narrow screen
 * each row of a wide one is a card, and a short one loses its fourth column.
 */
export function table(columns, rows, width = "wide") {
  const head = columns.map(([title, , kind]) => make("th", { scope: "col", class: kind }, title));
  return make("table", { class: width }, make("thead", null, make("tr", null, head)), tableBody(columns, rows));
}

export function tableBody(columns, rows) {
  const line = (row) => make("tr", null, tableCells(columns, row));
  return make("tbody", null, rows.map(line));
}

function tableCells(columns, row) {
  return columns.map(([title, cell, kind]) => make("td", { class: kind, "data-column": title }, cell(row) ?? "–"));
}

/** Pairs of a name and what it is; pairs without a value are left out. */
export function facts(pairs) {
  const known = pairs.filter(([, value]) => value !== null && value !== undefined && value !== "");
  return make("dl", null, known.flatMap(([name, value]) => [make("dt", null, name), make("dd", null, value)]));
}

export function section(title, ...children) {
  return make("section", null, title && make("h2", null, title), ...children);
}

export function chip(text, kind) {
  return make("span", { class: `chip ${kind ?? ""}` }, text);
}

/** Users' own words. */
export function told(text) {
  return make("span", { class: "told" }, text);
}

/** A button that does something. `label` says it in full to those who do not see where it stands. */
export function button(text, act, label) {
  const made = make("button", { type: "button", "aria-label": label }, text);
  made.addEventListener("click", act);
  return made;
}

/**
 * Asks somebody before `act` does something. A refusal stays on the screen, with what was typed. Resolves to whether it was done.
 */
export function confirm(title, label, act, ...content) {
  return new Promise((resolve) => {
    const refusal = make("p", { class: "told refusal", role: "alert", hidden: "" });
    const go = make("button", { class: "main" }, label);
    const dialog = make("dialog", { "aria-label": title });
    const form = make("form", { class: "stack" }, make("h2", { class: "told" }, title), ...content, refusal, make("div", { class: "views" }, go, button("Cancel", () => dialog.close())));
    let isDone = false;
    form.addEventListener("submit", async (event) => {
      event.preventDefault();
      go.disabled = true;
      refusal.hidden = true;
      try {
        await act();
        isDone = true;
        dialog.close();
      } catch (error) {
        refusal.textContent = error.message;
        refusal.hidden = false;
        go.disabled = false;
      }
    });
    dialog.append(form);
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(isDone);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** A button that gets the next rows; it goes when there are no more. */
export function moreButton(text, next) {
  const button = make("button", { type: "button" }, text);
  button.addEventListener("click", async () => {
    button.disabled = true;
    try {
      if (!(await next())) button.remove();
    } catch (error) {
      button.textContent = `${error.message} Try again`;
    }
    button.disabled = false;
  });
  return button;
}

/**
 * A table of what an answer has under `name`, and a button while there is more. `next` asks for what follows a row.
 */
export function pagedTable(columns, first, name, next, width) {
  const rows = table(columns, first[name], width);
  let last = first[name].at(-1);
  const more = moreButton("Show more", async () => {
    const answer = await next(last);
    rows.append(tableBody(columns, answer[name]));
    last = answer[name].at(-1) ?? last;
    return answer.more;
  });
  return [rows, first.more && more];
}

/** The path of a child. */
export const below = (path, name) => (path === "/" ? `/${name}` : `${path}/${name}`);

/** The address of a node in this console. */
export function nodeAddress(path) {
  return `#/tree${path.split("/").map(encodeURIComponent).join("/")}`;
}

export function nodeLink(path, text = path) {
  return make("a", { href: nodeAddress(path), class: "told mono" }, text);
}

export const count = (number) => number.toLocaleString("en");

export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${unit === 0 || bytes >= 100 ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

export function duration(milliseconds) {
  const seconds = Math.max(0, milliseconds) / 1000;
  if (seconds < 60) return `${seconds < 10 ? Math.round(seconds * 10) / 10 : Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** A moment on this machine's clock: `2026-02-28 14:05:09`. */
export function moment(milliseconds) {
  const date = new Date(milliseconds);
  if (Number.isNaN(date.getTime())) return String(milliseconds);
  return `${date.toLocaleDateString("sv")} ${date.toLocaleTimeString("sv")}`;
}

/** For how long something has been so. */
export function since(milliseconds) {
  return make("time", { title: moment(milliseconds) }, `for ${duration(Date.now() - milliseconds)}`);
}

/** How long ago something was. */
export function ago(milliseconds) {
  return make("time", { title: moment(milliseconds) }, `${duration(Date.now() - milliseconds)} ago`);
}
