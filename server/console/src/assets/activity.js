// The Activity page: the busiest clients and paths, and a timeline of the cluster's events.

import { clientLabel, count, field, form, formatTime, loaded, navigate, section, size, table, title } from "./common.js";
import { denial, me } from "./account.js";
import { read } from "./live.js";
import { make } from "./view.js";

/** @typedef {{name: string, label?: string, reads: number, writes: number, bytes: number, events: number}} Load */
/** @typedef {{duration_ms: number, clients: Load[], sessions: Load[], paths: Load[], missing_members: number[]}} Top */
/** @typedef {{time_ms: number, kind: string, message: string, reporters: number[]}} ClusterEvent */

const LOAD_ROWS_MAX = 15;
const EVENT_ROWS_MAX = 200;

/** @param {{query: {depth?: string}}} page */
export function activity({ query: { depth = "4" } }) {
  /** @param {Top} top */
  const load = (top) => [
    top.clients.length === 0 ? make("p", null, "There were no requests.") : [loadTable("Client", top.clients, top), loadTable("Session", top.sessions, top), loadTable("Path", top.paths, top)],
    missingNote(top.missing_members),
  ];
  const choice = field("Names of a path", { name: "depth", value: depth, onchange: (/** @type {any} */ event) => event.target.form.requestSubmit() }, ["1", "2", "3", "4", "6", "8", "32"]);
  // A team may see its own load, but not the cluster's events.
  const events = me.is_operator ? loaded(read("events"), timeline) : make("p", { class: "dim" }, "The cluster's events need the role operator.");
  return [title("Activity"), section("Load per second", form(navigate, choice), loaded(read("top", { depth }), load, denial)), section("Events", events)];
}

/**
 * Renders the cluster's events, newest first.
 * @param {{events: ClusterEvent[], missing_members: number[]}} response
 */
function timeline({ events, missing_members: missing }) {
  const columns = [
    ["Time", (/** @type {ClusterEvent} */ event) => formatTime(event.time_ms)],
    ["Event", (/** @type {ClusterEvent} */ event) => make("span", { class: "user-text" }, event.message), "prose"],
    ["Seen by", (/** @type {ClusterEvent} */ event) => event.reporters.join(", ")],
  ];
  return [table(columns, events.slice(-EVENT_ROWS_MAX).reverse(), "wide", (/** @type {ClusterEvent} */ event) => `${event.time_ms} ${event.message}`), omittedNote(events.length - EVENT_ROWS_MAX, "cluster events"), missingNote(missing)];
}

/**
 * Says how many rows a table omits, if any, and which command shows them.
 * @param {number} omitted
 * @param {string} command
 */
function omittedNote(omitted, command) {
  return omitted > 0 && make("p", { class: "dim" }, `${count(omitted)} more are not shown; see quorate ${command}.`);
}

/**
 * Creates the table of the busiest clients or paths.
 * @param {string} heading
 * @param {Load[]} rows
 * @param {Top} top
 */
function loadTable(heading, rows, top) {
  const rate = (/** @type {number} */ total) => Math.ceil((1000 * total) / top.duration_ms);
  const columns = [
    [heading, (/** @type {Load} */ row) => make("span", { class: "user-text mono" }, row.name, row.label ? [" ", clientLabel(row.label)] : null)],
    ["Reads", (/** @type {Load} */ row) => count(rate(row.reads)), "number"],
    ["Writes", (/** @type {Load} */ row) => count(rate(row.writes)), "number"],
    ["Events", (/** @type {Load} */ row) => count(rate(row.events)), "number"],
    ["Bytes", (/** @type {Load} */ row) => size(rate(row.bytes)), "number"],
  ];
  return [table(columns, rows.slice(0, LOAD_ROWS_MAX), "wide load"), omittedNote(rows.length - LOAD_ROWS_MAX, "top")];
}

/**
 * Names the members that did not respond, if there are any.
 * @param {number[]} members
 */
function missingNote(members) {
  return members.length > 0 && make("p", { class: "dim" }, `Without member ${members.join(", ")}, which did not respond.`);
}
