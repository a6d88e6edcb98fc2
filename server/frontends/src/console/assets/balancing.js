// How requests are spread over a service's instances: policy, weights, drains, and the ring of keys.

import { address, ask, button, change, confirm, duration, facts, make, section, told } from "./parts.js";
import { me } from "./me.js";

const percent = (permille) => `${(permille / 10).toFixed(permille < 100 ? 1 : 0)} %`;

/** What is set, and a form that changes it. */
export function policy({ policy: now, balancings }, wanted) {
  const set = now ?? { version: null, balancing: balancings[0], split: [], timeout_ms: 0, is_zone_aware: false };
  const parts = set.split.map(([version, weight]) => `${version}=${weight}`).join(", ");
  const shown = facts([
    ["Instances are picked", set.balancing],
    ["Releases", parts === "" ? null : told(parts)],
    ["A request may take", set.timeout_ms === 0 ? null : duration(set.timeout_ms)],
    ["Own zone first", set.is_zone_aware ? "yes" : null],
  ]);
  return section("Policy", shown, me.may_write && button("Change policy", () => changePolicy(set, parts, balancings, wanted)));
}

function changePolicy(set, parts, balancings, wanted) {
  const field = (text, input) => make("label", { class: "field" }, text, input);
  const balancing = make("select", null, balancings.map((name) => make("option", { selected: name === set.balancing && "" }, name)));
  const split = make("input", { placeholder: "v1=90, v2=10", value: parts, spellcheck: "false" });
  const timeout = make("input", { type: "number", min: "0", value: String(set.timeout_ms) });
  const zones = make("input", { type: "checkbox", checked: set.is_zone_aware && "" });
  const save = () => {
    const releases = split.value.split(",").map((part) => part.trim()).filter(Boolean).map((part) => {
      const [version, weight, ...rest] = part.split("=");
      if (!/^\d+$/.test(weight ?? "") || rest.length > 0) throw new Error(`${part}: write RELEASE=WEIGHT, such as v1=90`);
      return [version, Number(weight)];
    });
    const policy = { version: set.version, balancing: balancing.value, split: releases, timeout_ms: Number(timeout.value), is_zone_aware: zones.checked };
    return change("PUT", "policy", wanted, policy);
  };
  confirm(`Policy of ${wanted.namespace}/${wanted.service}`, "Save", async () => save(), field("Pick an instance by", balancing), field("Parts of the releases", split), field("Milliseconds that a request may take; 0 is without an end", timeout), field("Own zone first", zones));
}

/** Drain, maintenance, and weight of one instance. */
export function instanceActions(instance, wanted) {
  const named = { ...wanted, instance: instance.id };
  const set = (mode) => () => change("PUT", "mode", { ...named, mode });
  const before = (title, label, mode) => async () => {
    confirm(`${title} ${instance.id}`, label, set(mode), await moves(named, 0));
  };
  const rests = instance.status === "draining" || instance.status === "maintenance";
  const act = (text, does) => button(text, does, `${text} ${instance.id}`);
  return make("span", { class: "views" }, rests ? act("Serve again", set("serving")) : [act("Drain", before("Drain", "Drain", "draining")), act("Put aside", before("Put aside", "Put aside", "maintenance"))], act("Weight", () => weigh(instance, named)));
}

function weigh(instance, named) {
  const field = make("input", { type: "number", min: "1", max: "65535", value: String(instance.weight), "aria-label": "Weight" });
  const told = make("div");
  field.addEventListener("input", async () => told.replaceChildren(await moves(named, Number(field.value) || 1)));
  confirm(`Weight of ${instance.id}`, "Save", () => change("PUT", "weight", { ...named, weight: field.value }), field, told);
}

/** What the change would do to those who find instances by key. */
async function moves(named, weight) {
  try {
    const { moved, to } = await ask("moves", { ...named, weight });
    const whom = to.map(([id, keys]) => `${id} gets ${percent(keys)}`).join(", ");
    return make("p", { class: "told" }, moved === 0 ? "No key moves." : `${percent(moved)} of all keys move: ${whom}.`);
  } catch (error) {
    return make("p", { class: "told dim" }, error.message);
  }
}

/** Where keys live. The picture is asked for when somebody opens it. */
export function ring(wanted, signal) {
  const field = make("input", { id: "key", autocomplete: "off", spellcheck: "false" });
  const answer = make("p", { class: "told", "aria-live": "polite" });
  const form = make("form", null, make("label", { for: "key" }, "Who owns the key"), field, make("button", null, "Find"));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      const { owners: [owner, ...others], handing_over: waits } = await ask("owner", { ...wanted, key: field.value }, signal);
      const then = others.length > 0 ? `; ${others.join(", then ")} would stand in` : "";
      answer.textContent = owner === undefined ? "Nobody: no instance can take requests." : `${owner}${then}.${waits ? ` ${waits} drains, and lets go of it first.` : ""}`;
    } catch (error) {
      if (!signal.aborted) answer.textContent = error.message;
    }
  });
  const picture = make("details", { "data-key": "ring" }, make("summary", null, "Picture of the ring"));
  picture.addEventListener("toggle", () => {
    const image = make("img", { src: address("ring", wanted), alt: "Each instance's part of the ring, with its percentage" });
    picture.replaceChildren(picture.firstChild, ...(picture.open ? [image] : []));
  });
  return section("Keys", form, answer, picture);
}
