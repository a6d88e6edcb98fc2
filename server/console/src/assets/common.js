// The components and formats that all pages share.

import { address, get, live, update } from "./live.js";
import { make } from "./view.js";

export const title = (text) => make("h1", null, text);

export const failure = (error) => make("p", { class: "user-text error", role: "alert" }, error.message);

/** Renders a source of `live` with `draw`, or else its error. */
export function loaded({ value, error }, draw, drawError = failure) {
  return [value !== undefined && [draw(value)], value === undefined && [error ? drawError(error) : make("p", { class: "dim" }, "Loading…")]];
}

/**
 * Keeps all pages of a list current that the user has asked for. The value is the last response, with all rows in the field
 * `name`, and the button in `showMore`. `cursorOf` returns the parameter `after` for a row.
 */
export function paged(state, route, name, cursorOf, query = {}, filter = {}) {
  const version = address(route, filter);
  if (state.paging?.version !== version) state.paging = { version, pages: 1 };
  const { paging } = state;
  const extend = () => {
    paging.pages += 1;
    update();
  };
  const load = async (_, signal) => {
    const rows = [];
    for (let page = 1; ; page++) {
      const response = await get(route, { ...filter, ...query, after: rows.length > 0 ? cursorOf(rows.at(-1)) : null }, signal);
      rows.push(...response[name]);
      if (!response.more || page >= paging.pages) return { ...response, [name]: rows, showMore: response.more && button("Show more", extend) };
    }
  };
  return live(`pages ${address(route, query)}`, load, `${paging.pages} ${version}`);
}

/** Replaces the query of the page's URL, so that Back and a reload keep it. */
export function navigate(query) {
  location.hash = `${location.hash.split("?")[0]}?${new URLSearchParams(Object.entries(query).filter(([, value]) => value))}`;
}

/** Creates a collapsed panel. `content` is called, and so its data is loaded, only while the panel is open. */
export function panel(state, name, summary, content) {
  const ontoggle = ({ target }) => {
    state[name] = target.open;
    update();
  };
  return make("details", { ontoggle, open: Boolean(state[name]) }, make("summary", null, summary), state[name] && content());
}

/** Creates a form that passes its fields, by name, to `submit`. */
export function form(submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit(Object.fromEntries(new FormData(event.target)));
  };
  return make("form", { onsubmit }, ...children);
}

/** Creates a labelled input, or a selection if there are `options`. */
export function field(label, attributes, options) {
  const id = `field-${encodeURIComponent(label)}`;
  const choices = options?.map((option) => make("option", { value: option }, option || "any"));
  return make("span", { class: "field" }, make("label", { for: id }, label), make(options ? "select" : "input", { id, autocomplete: "off", spellcheck: "false", ...attributes }, choices));
}

/**
 * Creates a table. Columns are `[title, cell]` or `[title, cell, class]`, where `cell` renders a row's cell. On narrow screens
 * a "wide" table shows each row as a card, and a "short" table keeps its columns. `keyOf` identifies a row across updates.
 */
export function table(columns, rows, width = "wide", keyOf) {
  return make("table", { class: width }, tableHead(columns), make("tbody", null, tableRows(columns, rows, keyOf)));
}

export const tableHead = (columns) => make("thead", null, make("tr", null, columns.map(([title, , kind]) => make("th", { scope: "col", class: kind }, title))));

export function tableRows(columns, rows, keyOf) {
  const cell = (row) => ([title, draw, kind = ""]) => {
    const content = draw(row) ?? false;
    return make("td", { class: content === false ? `${kind} absent` : kind, "data-column": title }, content === false ? "–" : content);
  };
  return rows.map((row) => make("tr", { key: keyOf?.(row) }, columns.map(cell(row))));
}

/** Creates a definition list from `[name, value]` pairs, omitting pairs without a value. */
export function definitionList(pairs) {
  return make("dl", null, pairs.map(([name, value]) => Boolean(value) && [make("dt", null, name), make("dd", null, value)]));
}

export function section(title, ...children) {
  return make("section", null, title && make("h2", null, title), ...children);
}

export function chip(text, kind) {
  return make("span", { class: `chip ${kind ?? ""}` }, text);
}

/** Wraps user-supplied text, which may be long or right-to-left. */
export function userText(text) {
  return make("span", { class: "user-text" }, text);
}

/**
 * Renders the label with which a client names itself, if it has one. Characters that would reorder or hide text are escaped.
 * @param {string | null | undefined} label
 */
export function clientLabel(label) {
  return label ? userText(label.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`)) : null;
}

/** Creates a button. `label` is the full description for screen readers. */
export function button(text, act, label) {
  return make("button", { type: "button", "aria-label": label, onclick: act }, text);
}

/** Joins a parent's path and a child's name. */
export const childPath = (path, name) => (path === "/" ? `/${name}` : `${path}/${name}`);

/** Returns the URL fragment of a node's page. */
export function nodeAddress(path) {
  return `#/tree${path.split("/").map(encodeURIComponent).join("/")}`;
}

export function nodeLink(path, text = path) {
  return make("a", { href: nodeAddress(path), class: "user-text mono" }, text);
}

export const sessionLink = (id) => make("a", { href: `#/sessions/${id}`, class: "mono" }, id);

const NUMBERS = new Intl.NumberFormat("en");
export const count = (number) => NUMBERS.format(number);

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

const TIMES = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const ZONES = new Intl.DateTimeFormat("en", { timeZoneName: "short" });

/** Formats a timestamp in the browser's time zone: `2026-02-28 14:05:09 GMT+1`. */
export function formatTime(milliseconds) {
  const date = new Date(milliseconds);
  if (Number.isNaN(date.getTime())) return String(milliseconds);
  return `${TIMES.format(date)} ${ZONES.formatToParts(date).find(({ type }) => type === "timeZoneName")?.value}`;
}

/** Renders a timestamp as "5 min ago". */
export function ago(milliseconds) {
  return make("time", { title: formatTime(milliseconds) }, `${duration(Date.now() - milliseconds)} ago`);
}
