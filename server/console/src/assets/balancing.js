// A service's load balancing: its policy, instance weights, draining, and the hash ring.

import { address, button, change, confirm, definitionList, duration, get, make, section, table, userText } from "./common.js";
import { me } from "./account.js";

const percent = (permille) => `${(permille / 10).toFixed(permille < 100 ? 1 : 0)} %`;

/** Renders the service's policy with a button to edit it. */
export function policy({ policy: now, balancings }, query) {
  const set = now ?? { version: null, balancing: balancings[0], split: [], timeout_ms: 0, is_zone_aware: false };
  const parts = set.split.map(([version, weight]) => `${version}=${weight}`).join(", ");
  const shown = definitionList([
    ["Load balancing", set.balancing],
    ["Traffic split", parts === "" ? null : userText(parts)],
    ["Request timeout", set.timeout_ms === 0 ? null : duration(set.timeout_ms)],
    ["Zone-aware routing", set.is_zone_aware ? "yes" : null],
  ]);
  return section("Policy", shown, me.may_write && button("Edit policy", () => changePolicy(set, parts, balancings, query)));
}

function changePolicy(set, parts, balancings, query) {
  const field = (text, input) => make("label", { class: "field" }, text, input);
  const balancing = make("select", null, balancings.map((name) => make("option", { selected: name === set.balancing && "" }, name)));
  const split = make("input", { placeholder: "v1=90, v2=10", value: parts, spellcheck: "false" });
  const timeout = make("input", { type: "number", min: "0", value: String(set.timeout_ms) });
  const zones = make("input", { type: "checkbox", checked: set.is_zone_aware && "" });
  const save = () => {
    const releases = split.value.split(",").map((part) => part.trim()).filter(Boolean).map((part) => {
      const [version, weight, ...rest] = part.split("=");
      if (!/^\d+$/.test(weight ?? "") || rest.length > 0) throw new Error(`Invalid traffic split "${part}": expected VERSION=WEIGHT, such as v1=90`);
      return [version, Number(weight)];
    });
    const policy = { version: set.version, balancing: balancing.value, split: releases, timeout_ms: Number(timeout.value), is_zone_aware: zones.checked };
    return change("PUT", "policy", query, policy);
  };
  confirm(`Policy of ${query.namespace}/${query.service}`, "Save", async () => save(), field("Load balancing", balancing), field("Traffic split by version", split), field("Request timeout in milliseconds (0 for none)", timeout), field("Zone-aware routing", zones));
}

/** Renders the buttons that change an instance's mode and weight. */
export function instanceActions(instance, query) {
  const named = { ...query, instance: instance.id };
  const set = (mode) => () => change("PUT", "mode", { ...named, mode });
  const before = (title, label, mode) => async () => {
    confirm(`${title} ${instance.id}`, label, set(mode), await moves(named, 0));
  };
  const isOutOfService = instance.status === "draining" || instance.status === "maintenance";
  const act = (text, does) => button(text, does, `${text} ${instance.id}`);
  return make("span", { class: "views" }, isOutOfService ? act("Resume", set("serving")) : [act("Drain", before("Drain", "Drain", "draining")), act("Maintenance", before("Start maintenance on", "Start maintenance", "maintenance"))], act("Weight", () => editWeight(instance, named)));
}

function editWeight(instance, named) {
  const field = make("input", { type: "number", min: "1", max: "65535", value: String(instance.weight), "aria-label": "Weight" });
  const preview = make("div");
  field.addEventListener("input", async () => preview.replaceChildren(await moves(named, Number(field.value) || 1)));
  confirm(`Weight of ${instance.id}`, "Save", () => change("PUT", "weight", { ...named, weight: field.value }), field, preview);
}

/** Renders a preview of the keys that would move if the instance had this weight. */
async function moves(named, weight) {
  try {
    const { moved, to } = await get("moves", { ...named, weight });
    const receivers = to.map(([id, keys]) => `${id} gets ${percent(keys)}`).join(", ");
    return make("p", { class: "user-text" }, moved === 0 ? "No keys move." : `${percent(moved)} of all keys move: ${receivers}.`);
  } catch (error) {
    return make("p", { class: "user-text dim" }, error.message);
  }
}

/** Draws the holders and the pending moves of a sharded service. */
function drawShards(part, shards) {
  if (!shards) return part.replaceChildren();
  const totals = make("p", null, `${shards.count} shards, ${shards.unheld} without a holder, ${shards.moving} moving.`);
  const held = table([["Holder", ([id]) => id], ["Shards", ([, count]) => String(count), "number"]], shards.held);
  const pending = table([["Shard", (shard) => String(shard.number)], ["Holder", (shard) => shard.holder], ["Moving to", (shard) => shard.moving_to]], shards.moves);
  part.replaceChildren(make("div", null, totals, shards.held.length > 0 && held, shards.moving > 0 && pending));
}

/** Renders the key lookup form and the ring diagram, which is loaded when expanded. */
export function ring(query, signal) {
  const field = make("input", { id: "key", autocomplete: "off", spellcheck: "false" });
  const response = make("p", { class: "user-text", "aria-live": "polite" });
  const holders = make("div");
  const form = make("form", null, make("label", { for: "key" }, "Find owner of key"), field, make("button", null, "Find"));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      const { owners: [owner, ...others], handing_over: waits, shard, shards } = await get("owner", { ...query, key: field.value }, signal);
      drawShards(holders, shards);
      if (shard) {
        const move = shard.moving_to === null ? "" : ` It is moving to ${shard.moving_to}.`;
        response.textContent = `Shard ${shard.number} ${shard.holder === null ? "has no holder" : `is held by ${shard.holder}`}.${move}`;
        return;
      }
      const then = others.length > 0 ? `; fallback: ${others.join(", then ")}` : "";
      response.textContent = owner === undefined ? "No owner: no instance is available." : `${owner}${then}.${waits ? ` ${waits} is draining and must hand over the key first.` : ""}`;
    } catch (error) {
      if (!signal.aborted) response.textContent = error.message;
    }
  });
  const picture = make("details", { "data-key": "ring" }, make("summary", null, "Ring diagram"));
  picture.addEventListener("toggle", () => {
    const image = make("img", { src: address("ring", query), alt: "Each instance's share of the hash ring, in percent" });
    picture.replaceChildren(picture.firstChild, ...(picture.open ? [image] : []));
  });
  return section("Hash ring", form, response, holders, picture);
}
