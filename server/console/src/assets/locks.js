// The Locks page: the holder and waiters of each lock and election. `#/locks/a/b` shows the lock at the node /a/b.

import { chip, clientLabel, count, definitionList, duration, loaded, nodeLink, paged, section, sessionLink, title, userText } from "./common.js";
import { denial } from "./account.js";
import { read } from "./live.js";
import { make } from "./view.js";

export function locks({ segments, state }) {
  if (segments.join("") === "") return [title("Locks and elections"), loaded(paged(state, "locks", "locks", ({ path }) => path), list, denial)];
  const path = `/${segments.join("/")}`;
  return [title(path), make("p", null, make("a", { href: "#/locks" }, "All locks"), " · ", nodeLink(path, "View node")), loaded(read("lock", { path }), lock, denial)];
}

function list({ locks, showMore }) {
  if (locks.length === 0) return section(null, make("p", null, "There are no active locks or elections, or you lack permission to view them."), make("p", { class: "dim mono" }, "quorate lock /locks/example -- sleep 60"));
  const link = ({ path }) => make("a", { href: `#/locks${path.split("/").map(encodeURIComponent).join("/")}`, class: "user-text mono" }, path);
  return [locks.map((held) => make("div", { key: held.path }, lock(held, link(held)))), showMore];
}

function lock(held, name) {
  const [holder, ...others] = held.queue.slice(0, held.holders);
  const waiting = held.queue.slice(held.holders);
  if (holder === undefined) return section(name, make("p", null, "The lock is not held."));
  const hidden = held.waiting - waiting.length;
  return make(
    "section",
    null,
    name && make("h2", null, name),
    definitionList([
      ["Held by", make("span", null, who(holder), " ", age(holder))],
      ["Label", clientLabel(holder.label)],
      ["Also held by", others.length > 0 && make("div", null, make("ol", { class: "queue" }, others.map(waits)), held.holders > held.queue.length && `and ${count(held.holders - held.queue.length)} more`)],
      ["Fencing token", holder.token !== null && make("span", { class: "mono" }, String(holder.token))],
      ["Session", holder.session && sessionLink(holder.session)],
      ["Waiters", held.waiting === 0 ? "none" : make("div", null, make("ol", { class: "queue" }, waiting.map(waits)), hidden > 0 && `and ${count(hidden)} more`)],
    ]),
  );
}

const who = (contender) => (contender.told ? make("strong", null, userText(contender.told)) : make("span", { class: "user-text mono" }, contender.name));

/**
 * Renders how long a contender has held the lock, or has waited.
 * @param {{duration_ms: number | null, is_lower_bound: boolean}} contender
 */
function age({ duration_ms: milliseconds, is_lower_bound: isLowerBound }) {
  return milliseconds === null ? chip("no permission") : `for ${isLowerBound ? "at least " : ""}${duration(milliseconds)}`;
}

function waits(contender) {
  return make("li", null, who(contender), " ", age(contender), contender.label ? [", ", clientLabel(contender.label)] : null);
}
