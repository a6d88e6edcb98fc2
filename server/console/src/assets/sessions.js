// The Sessions page. `#/sessions/0x1f` shows one session and its ephemeral nodes.

import { button, clientLabel, count, definitionList, duration, formatTime, loaded, nodeLink, paged, section, sessionLink, size, table, title } from "./common.js";
import { denial, me } from "./account.js";
import { ask } from "./dialog.js";
import { change, get, read } from "./live.js";
import { make } from "./view.js";

export function sessions({ segments: [id], state }) {
  if (id) return [title(`Session ${id}`), loaded(read("session", { id }), (session) => one(id, session), denial)];
  const columns = [
    ["Session", ({ id }) => sessionLink(id)],
    ["Client", ({ client, connected }) => [...client, ...(connected ? [] : ["not connected"])].join(", ")],
    ["Label", ({ label }) => clientLabel(label)],
    ["Team", ({ team }) => team || null],
    ["Member", (session) => String(session.member), "number"],
    ["Ephemeral nodes", (session) => count(session.ephemerals), "number"],
    ["Locks", ({ locks }) => (locks === null ? "?" : count(locks)), "number"],
    ["Connected", (session) => (session.attached === 1 ? "once" : `${count(session.attached)} times`), "number"],
    ["Last heartbeat", ({ silent_ms: idle }) => idle !== null && `${duration(idle)} ago`, "number"],
    ["Timeout", (session) => duration(session.timeout_ms), "number"],
  ];
  const list = (now) => (now.count === 0 ? section(null, make("p", null, "There are no sessions.")) : section(`${count(now.count)} total`, table(columns, now.sessions, "wide", ({ id }) => id), now.showMore));
  return [title("Sessions"), loaded(paged(state, "sessions", "sessions", ({ id }) => id), list, denial)];
}

const nodeList = (nodes) => make("ul", null, nodes.map((node) => make("li", { key: node }, nodeLink(node))));

function close(id) {
  const load = async () => {
    const session = await get("session", { id });
    return { ...session, seen: JSON.stringify([session.nodes, session.ephemerals]) };
  };
  ask({
    title: `Close session ${id}`,
    label: "Close session",
    isScan: true,
    load,
    body: ({ nodes, ephemerals }) => [make("p", null, `${nodes.length === 0 ? "The client is disconnected" : `The session's ephemeral nodes are deleted (${count(ephemerals)}), including its locks and service instances`}. The client must open a new session.`), nodeList(nodes)],
    needsCheck: true,
    submit: () => change("DELETE", "session", { id }),
    isDone: (session) => session.end_reason !== null,
    done: () => {
      location.hash = "#/sessions";
      return `Closed session ${id}.`;
    },
  });
}

function one(id, session) {
  const { nodes, more, load } = session;
  const all = make("a", { href: "#/sessions" }, "All sessions");
  const client = [["Client", session.address], ["Label", clientLabel(session.label)], ["Identities", session.identities.join(", ")], ["Team", session.team]];
  if (session.end_reason !== null) {
    const ending = [["Ended", formatTime(session.ended_ms)], ["Reason", session.end_reason]];
    return [make("p", null, all), section(null, definitionList([...client, ...ending]))];
  }
  const facts = definitionList([
    ...client,
    ["Member", `${session.member}${session.connected ? "" : " (not connected)"}`],
    ["Per second", load && `${count(load.reads)} reads, ${count(load.writes)} writes, ${count(load.events)} events, ${size(load.bytes)}`],
    ["Watches", count(session.watches)],
  ]);
  return [
    make("div", { class: "views" }, all, me.may_write && button("Close session", () => close(id))),
    section(null, facts),
    section("Ephemeral nodes", nodes.length === 0 ? make("p", null, "None.") : nodeList(nodes), more && make("p", { class: "dim" }, `The first ${count(nodes.length)} of ${count(session.ephemerals)} are shown.`)),
  ];
}
