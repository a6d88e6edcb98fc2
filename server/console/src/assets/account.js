// The current user: the name in the header, the login form, and the Account page (`#/you`).

import { button, failure, field, form, section, title } from "./common.js";
import { act, report } from "./dialog.js";
import { change, refresh, update } from "./live.js";
import { make } from "./view.js";

/** The last response of `/api/me`. Pages hide their write actions unless `may_write` is set. */
export const me = { names: [], may_write: false, may_log_in: false, cluster_name: "", is_logged_in: false, login_ended: null, is_reader: false, is_operator: false, stale: null };
let loginError = null;

/** Returns the identity from the user's login or certificate, without a password's digest. */
export function userName() {
  const name = me.names.findLast((name) => /^(user|token|jwt|digest):/.test(name)) ?? me.names.find((name) => /^(?!ip:|super:)/.test(name));
  return name?.replace(/^(digest:[^:]*):.*/, "$1");
}

const logOut = () => act("Log out", async () => {
  await change("DELETE", "login");
  return "You are logged out.";
});

export function account() {
  return make("div", { class: "account" }, make("a", { href: "#/you", class: "user-text" }, userName() ?? "Log in"), me.is_logged_in && button("Log out", logOut));
}

export function you() {
  const names = me.names.map((name) => make("li", { class: "user-text mono" }, name));
  const rights = me.may_write ? "Writes are enabled, subject to your ACL permissions and roles." : "This console is read-only. Set console_writes = true in the member's configuration to allow writes.";
  return [title("Account"), section("Your identities", make("ul", null, names), make("p", { class: "dim" }, rights)), !me.is_logged_in && loginForm()];
}

/** Renders the login in place of a page. */
export function logIn(reason) {
  const leave = me.login_ended === null ? make("a", { href: "#/tree/" }, "Continue without a login") : button("Continue without a login", logOut);
  return make("div", { key: "login" }, title("Log in"), make("p", { class: "user-text", role: "alert" }, reason), loginForm(), leave);
}

/** Renders a page's error. A user who is denied and has no identity yet can log in on the spot. */
export const denial = (error) => make("div", null, failure(error), error.status === 403 && userName() === undefined && loginForm());

function loginForm() {
  if (!me.may_log_in) return section(null, make("p", null, "A login requires HTTPS or a connection from localhost."));
  const submit = async ({ name, password }) => {
    loginError = await change("POST", "login", {}, name === "" ? password : `${name}:${password}`).then(() => null, (error) => error);
    if (loginError !== null) return update();
    report("You are logged in.");
    refresh();
  };
  return section(null,
    form(submit, field("Name", { name: "name", autocomplete: "username" }), field("Password or token", { name: "password", type: "password", autocomplete: "current-password", required: "" }), make("button", { class: "main" }, "Log in")),
    loginError && failure(loginError),
    make("p", { class: "dim" }, "A token needs no name. A name that is no user's logs you in with a ZooKeeper digest, whose password cannot be verified."));
}
