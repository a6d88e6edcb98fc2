// The sessions of clients, for operators. `#/sessions/0x1f` is one of them, with the nodes that end with it.

import { ask, button, change, confirm, count, duration, make, nodeLink, pagedTable, section } from "./parts.js";
import { me } from "./me.js";

export async function sessions({ part, title, words, signal }) {
  if (words[0]) {
    await one(part, title, words[0], signal);
    return;
  }
  const first = await ask("sessions", {}, signal);
  const columns = [
    ["Session", ({ id }) => make("a", { href: `#/sessions/${id}`, class: "mono" }, id)],
    ["Client", ({ client }) => client.join(", ") || "not connected"],
    ["At member", (session) => String(session.member), "number"],
    ["Ephemeral nodes", (session) => count(session.ephemerals), "number"],
    ["Locks", ({ locks }) => (locks === null ? "?" : count(locks)), "number"],
    ["Connected", (session) => (session.attached === 1 ? "once" : `${count(session.attached)} times`), "number"],
    ["Last heard", ({ silent_ms: silent }) => silent !== null && `${duration(silent)} ago`, "number"],
    ["Ends after a silence of", (session) => duration(session.timeout_ms), "number"],
  ];
  if (first.count === 0) {
    part.replaceChildren(title("Sessions"), section(null, make("p", null, "No client has a session.")));
    return;
  }
  const rows = pagedTable(columns, first, "sessions", (last) => ask("sessions", { after: last.id }, signal));
  part.replaceChildren(title("Sessions"), section(`${count(first.count)} in all`, rows));
}

async function one(part, title, id, signal) {
  const { nodes, more } = await ask("session", { id }, signal);
  const end = async () => {
    const why = make("p", null, `Its client loses ${nodes.length === 0 ? "its connection" : `these nodes: locks, instances and whatever else lives with it`}, and has to begin anew.`);
    if (await confirm(`End session ${id}`, "End it", () => change("DELETE", "session", { id }), why)) location.hash = "#/sessions";
  };
  const list = nodes.length === 0 ? make("p", null, "None.") : make("ul", null, nodes.map((node) => make("li", null, nodeLink(node))));
  part.replaceChildren(title(`Session ${id}`), make("div", { class: "views" }, make("a", { href: "#/sessions" }, "All sessions"), me.may_write && button("End it", end)), section("Nodes that go with it", list, more && make("p", { class: "dim" }, "There are more.")));
}
