// The Sessions page. `#/sessions/0x1f` shows one session and its ephemeral nodes.

import { button, change, confirm, count, definitionList, duration, formatTime, get, make, nodeLink, pagedTable, section, size } from "./common.js";
import { me } from "./account.js";

export async function sessions({ part, title, segments, signal }) {
  if (segments[0]) {
    await one(part, title, segments[0], signal);
    return;
  }
  const first = await get("sessions", {}, signal);
  const columns = [
    ["Session", ({ id }) => make("a", { href: `#/sessions/${id}`, class: "mono" }, id)],
    ["Client", ({ client, connected }) => [...client, ...(connected ? [] : ["not connected"])].join(", ")],
    ["Team", ({ team }) => team || null],
    ["Member", (session) => String(session.member), "number"],
    ["Ephemeral nodes", (session) => count(session.ephemerals), "number"],
    ["Locks", ({ locks }) => (locks === null ? "?" : count(locks)), "number"],
    ["Connected", (session) => (session.attached === 1 ? "once" : `${count(session.attached)} times`), "number"],
    ["Last heartbeat", ({ silent_ms: idle }) => idle !== null && `${duration(idle)} ago`, "number"],
    ["Timeout", (session) => duration(session.timeout_ms), "number"],
  ];
  if (first.count === 0) {
    part.replaceChildren(title("Sessions"), section(null, make("p", null, "There are no sessions.")));
    return;
  }
  const rows = pagedTable(columns, first, "sessions", (last) => get("sessions", { after: last.id }, signal));
  part.replaceChildren(title("Sessions"), section(`${count(first.count)} total`, rows));
}

async function one(part, title, id, signal) {
  const session = await get("session", { id }, signal);
  const { nodes, more, load } = session;
  const all = make("a", { href: "#/sessions" }, "All sessions");
  const client = [["Client", session.address], ["Identities", session.identities.join(", ")], ["Team", session.team]];
  if (session.end_reason !== null) {
    const ending = [["Ended", formatTime(session.ended_ms)], ["Reason", session.end_reason]];
    part.replaceChildren(title(`Session ${id}`), make("p", null, all), section(null, definitionList([...client, ...ending])));
    return;
  }
  const facts = definitionList([
    ...client,
    ["Member", `${session.member}${session.connected ? "" : " (not connected)"}`],
    ["Per second", load && `${count(load.reads)} reads, ${count(load.writes)} writes, ${count(load.events)} events, ${size(load.bytes)}`],
    ["Watches", count(session.watches)],
  ]);
  const end = async () => {
    const why = make("p", null, `${nodes.length === 0 ? "The client is disconnected" : "The session's ephemeral nodes are deleted, including its locks and service instances"}. The client must open a new session.`);
    if (await confirm(`Close session ${id}`, "Close session", () => change("DELETE", "session", { id }), why)) location.hash = "#/sessions";
  };
  const list = nodes.length === 0 ? make("p", null, "None.") : make("ul", null, nodes.map((node) => make("li", null, nodeLink(node))));
  part.replaceChildren(title(`Session ${id}`), make("div", { class: "views" }, all, me.may_write && button("Close session", end)), section(null, facts), section("Ephemeral nodes", list, more && make("p", { class: "dim" }, `The first ${count(nodes.length)} of ${count(session.ephemerals)} are shown.`)));
}
