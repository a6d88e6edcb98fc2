// The Locks page: the holder and waiters of each lock and election. `#/locks/a/b` shows the lock at the node /a/b.

import { button, chip, count, definitionList, duration, follow, make, nodeLink, redraw, section, userText } from "./common.js";

export async function locks({ part, title, segments, signal }) {
  if (segments.length > 0 && segments.join("") !== "") {
    const path = `/${segments.join("/")}`;
    await follow(signal, "lock", () => ({ path }), (now) => {
      redraw(part, title(path), make("p", null, make("a", { href: "#/locks" }, "All locks"), " · ", nodeLink(path, "View node")), lock(now));
    });
    return;
  }
  let [after, shown] = ["", new AbortController()];
  const go = (text, to) => button(text, () => {
    after = to;
    shown.abort();
  });
  do {
    shown = new AbortController();
    await follow(AbortSignal.any([signal, shown.signal]), "locks", () => ({ after }), (now) => redraw(part, title("Locks and elections"), draw(now, after, go)));
  } while (shown.signal.aborted && !signal.aborted);
}

function draw(now, after, go) {
  const first = after !== "" && go("First page", "");
  const more = now.more && go("Next page", now.locks.at(-1).path);
  const shown = now.locks.map((held) => make("div", null, lock(held, make("a", { href: `#/locks${held.path.split("/").map(encodeURIComponent).join("/")}`, class: "user-text mono" }, held.path))));
  if (shown.length === 0) {
    shown.push(section(null, make("p", null, "There are no active locks or elections, or you lack permission to view them."), make("p", { class: "dim mono" }, "quorate lock /locks/example -- sleep 60")));
  }
  return make("div", null, shown, (first || more) && make("div", { class: "views" }, first, more));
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
      ["Also held by", others.length > 0 && make("div", null, make("ol", { class: "queue" }, others.map(waits)), held.holders > held.queue.length && `and ${count(held.holders - held.queue.length)} more`)],
      ["Fencing token", holder.token !== null && make("span", { class: "mono" }, String(holder.token))],
      ["Session", holder.session && make("a", { href: `#/sessions/${holder.session}`, class: "mono" }, holder.session)],
      ["Waiters", held.waiting === 0 ? "none" : make("div", null, make("ol", { class: "queue" }, waiting.map(waits)), hidden > 0 && `and ${count(hidden)} more`)],
    ].filter(([, value]) => value !== false)),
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
  return make("li", null, who(contender), " ", age(contender));
}
