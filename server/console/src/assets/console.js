// Routes the URL fragment to a page: `#/tree/a/b` shows the node /a/b. A page gets the fragment's path segments and query,
// and a `state` object that lasts until the user leaves it. It returns its view.

import { failure, title } from "./common.js";
import { cluster } from "./cluster.js";
import { tree } from "./tree.js";
import { services } from "./services.js";
import { locks } from "./locks.js";
import { sessions } from "./sessions.js";
import { activity } from "./activity.js";
import { config } from "./configuration.js";
import { account, logIn, me, userName, you } from "./account.js";
import { renderChanges } from "./dialog.js";
import { forget, read, staleness, start, update } from "./live.js";
import { make, patch } from "./view.js";

const pages = { cluster, tree, services, locks, sessions, activity, config, you };
const LINKS = { cluster: "Cluster", "tree/": "Tree", services: "Services", locks: "Locks", sessions: "Sessions", activity: "Activity", config: "Configuration" };
const main = document.getElementById("main");
let shown = { key: null, state: {} };

function route() {
  const [path, query] = location.hash.split("?");
  const decode = (word) => {
    try {
      return decodeURIComponent(word);
    } catch {
      return word;
    }
  };
  const [, name, ...segments] = path.split("/").map(decode);
  return { name: name || (me.is_reader ? "cluster" : "tree"), segments, query: Object.fromEntries(new URLSearchParams(query)) };
}

function page({ name, segments, query }) {
  // The tree stays in place while the user selects its nodes.
  const key = name === "tree" ? name : [name, ...segments].join("/");
  if (key !== shown.key) {
    if (shown.key !== null) main.focus({ preventScroll: true });
    shown = { key, state: {} };
  }
  if (me.login_ended !== null) return logIn(`Your login has ended: ${me.login_ended}.`);
  if (location.hash === "" && !me.is_reader && userName() === undefined) return logIn("This cluster shows its state only to users with a role.");
  return make("div", { key }, Object.hasOwn(pages, name) ? pages[name]({ segments, query, state: shown.state }) : title(`Page not found: ${name}`));
}

function render() {
  const identity = read("me");
  const rights = () => JSON.stringify([me.names, me.is_reader, me.is_operator]);
  const before = rights();
  Object.assign(me, identity.value);
  // Nothing that was read with other rights may stay on the page.
  if (rights() !== before) {
    forget(identity);
    shown.state = {};
  }
  const current = route();
  const link = ([target, text]) => make("a", { href: `#/${target}`, "aria-current": target.replace("/", "") === current.name && "page" }, text);
  patch(document.querySelector("header"),
    make("a", { class: "brand", href: "#/cluster" }, "Quorate ", make("span", { id: "cluster-name", class: "dim user-text" }, me.cluster_name)),
    make("nav", { "aria-label": "Pages" }, Object.entries(LINKS).map(link)),
    identity.value && account());
  patch(main, identity.value ? page(current) : identity.error && failure(identity.error));
  renderChanges();
  const reason = staleness() || (me.stale && `The member may be out of date: ${me.stale}.`);
  patch(document.getElementById("banner"), reason ? make("p", { class: "notice bad user-text" }, `Not current. ${reason}`) : null);
  document.title = `${main.querySelector("h1")?.textContent ?? "Console"} – Quorate`;
}

addEventListener("hashchange", ({ oldURL, newURL }) => {
  if (oldURL.split("?")[0] !== newURL.split("?")[0]) scrollTo(0, 0);
  update();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, textarea, select, dialog *")) return;
  const field = document.querySelector("main input");
  if (field === null) return;
  event.preventDefault();
  field.focus();
  field.select();
});
start(render);
