// Who looks at the console, and what it lets them do. `#/you` is the page where people log in.

import { ask, button, change, make, section } from "./parts.js";

/** As the member says it. Where nothing may be changed, no page offers it. */
export const me = { names: [], may_write: false, may_log_in: false };

export async function meet() {
  Object.assign(me, await ask("me"));
}

export async function you({ part, title }) {
  await meet();
  const names = me.names.map((name) => make("li", { class: "told mono" }, name));
  const rights = me.may_write ? "You may change what your rights allow." : "This console only reads: console_writes = true in the member's configuration changes that.";
  part.replaceChildren(title("You"), section("You are", make("ul", null, names), make("p", { class: "dim" }, rights)), section("Log in", me.may_log_in ? form() : make("p", null, "A password needs HTTPS, or a browser on the member's machine.")));
}

function form() {
  const name = make("input", { id: "name", autocomplete: "username", spellcheck: "false", required: "" });
  const password = make("input", { id: "password", type: "password", autocomplete: "current-password", required: "" });
  const refusal = make("p", { class: "told refusal", role: "alert", hidden: "" });
  const field = (text, input) => make("span", { class: "named" }, make("label", { for: input.id }, text), input);
  const made = make("form", null, field("Name", name), field("Password", password), make("button", { class: "main" }, "Log in"));
  const reload = async (act) => {
    try {
      await act();
      location.reload();
    } catch (error) {
      refusal.textContent = error.message;
      refusal.hidden = false;
    }
  };
  made.addEventListener("submit", (event) => {
    event.preventDefault();
    reload(() => change("POST", "login", {}, `${name.value}:${password.value}`));
  });
  const leave = button("Log out", () => reload(() => change("DELETE", "login")));
  const isIn = me.names.some((name) => name.startsWith("digest:") || name.startsWith("super:"));
  return make("div", null, made, refusal, isIn && leave, make("p", { class: "dim" }, "Rights are given to a name with its password: a wrong password is somebody without rights."));
}
