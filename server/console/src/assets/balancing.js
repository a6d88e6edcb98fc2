// A service's load balancing: its policy, instance weights, draining, the hash ring and shards.

import { button, count, definitionList, duration, field, form, loaded, navigate, panel, section, table, userText } from "./common.js";
import { me } from "./account.js";
import { act, ask } from "./dialog.js";
import { address, ApiError, change, get, live, read, request } from "./live.js";
import { make } from "./view.js";

const percent = (permille) => `${(permille / 10).toFixed(permille < 100 ? 1 : 0)} %`;

const describePolicy = (policy) => definitionList([
  ["Load balancing", policy.balancing],
  ["Traffic split", policy.split && userText(policy.split)],
  ["Routes", policy.routes > 0 && `${policy.routes}; see quorate service policy`],
  ["Request timeout", policy.timeout_ms > 0 && duration(policy.timeout_ms)],
  ["Zone-aware routing", policy.is_zone_aware && "yes"],
]);

export const policy = (now, name) => section("Policy", describePolicy(now.policy), me.may_write && button("Edit policy", () => editPolicy(name)));

function editPolicy(name) {
  ask({
    title: `Policy of ${name.namespace}/${name.service}`,
    label: "Save",
    load: async () => {
      const { policy, balancings } = await get("service", { ...name, only: "" });
      return { ...policy, balancings };
    },
    body: (stored, draft) => {
      const { balancing, split, timeout_ms: timeout, is_zone_aware: isZoneAware } = { ...stored, ...draft };
      return [
        field("Load balancing", { name: "balancing", value: balancing }, stored.balancings),
        field("Traffic split by version", { name: "split", value: split, placeholder: "v1=90, v2=10" }),
        field("Request timeout in milliseconds (0 for none)", { name: "timeout_ms", value: String(timeout), inputmode: "numeric" }),
        field("Zone-aware routing", { name: "is_zone_aware", type: "checkbox", checked: isZoneAware }),
        "split" in draft && field("Allow a release that has no instances", { name: "force", type: "checkbox" }),
        section("Stored policy", describePolicy(stored)),
      ];
    },
    submit: ({ seen }, draft) => change("PUT", "policy", name, JSON.stringify({ ...draft, seen })),
    isDone: (stored, draft) => Object.keys(draft).every((key) => key === "force" || String(stored[key]) === String(draft[key])),
    done: () => `Saved the policy of ${name.namespace}/${name.service}.`,
  });
}

/** Renders the buttons that change an instance's mode and weight. */
export function instanceActions({ id, status, seen }, name) {
  const named = { ...name, instance: id };
  const load = async () => {
    const { instances: [instance], receivers } = await get("service", { ...name, only: id });
    if (instance === undefined) throw new ApiError(404, `${id} is no longer registered.`);
    const isLast = receivers === 1 && instance.traffic > 0;
    return { ...instance, isLast, registration: instance.seen, seen: `${instance.seen} ${isLast}` };
  };
  const facts = (instance) => definitionList([["Address", userText(instance.endpoint)], ["Status", instance.status], ["Weight", count(instance.weight)]]);
  const takeOut = (title, label, mode, meaning) => () => ask({
    title: `${title} ${id}`,
    label,
    load,
    needsCheck: true,
    body: (instance) => [
      facts(instance),
      make("p", null, meaning),
      instance.isLast && make("p", { class: "notice warn" }, "No other instance gets traffic at present."),
      moves(named, 0),
      mode === "maintenance" && field("Reason (optional)", { name: "reason" }),
    ],
    submit: ({ registration: seen }, { reason }) => change("PUT", "mode", { ...named, mode, reason, seen }),
    isDone: ({ status }) => status === mode,
    done: () => `${id} is ${mode === "draining" ? mode : "in maintenance"}.`,
  });
  const resume = () => act(`Resume ${id}`, async () => {
    await change("PUT", "mode", { ...named, mode: "serving", seen });
    return `${id} is serving again.`;
  });
  const editWeight = () => ask({
    title: `Weight of ${id}`,
    label: "Save",
    load,
    body: (instance, { weight = String(instance.weight) }) => [facts(instance), field("Weight", { name: "weight", value: weight, inputmode: "numeric" }), /^[1-9]\d{0,4}$/.test(weight) && moves(named, weight)],
    submit: (instance, { weight = instance.weight }) => change("PUT", "weight", { ...named, weight, seen: instance.registration }),
    isDone: (instance, { weight }) => instance.weight === Number(weight),
    done: () => `Saved the weight of ${id}.`,
  });
  const action = (text, run) => button(text, run, `${text} ${id}`);
  return make("span", { class: "views" },
    ["draining", "maintenance"].includes(status) ? action("Resume", resume) : action("Drain", takeOut("Drain", "Drain", "draining", "The instance gets no new requests, and stays registered.")),
    status !== "maintenance" && action("Maintenance", takeOut("Start maintenance on", "Start maintenance", "maintenance", "The instance gets no requests until you resume it, even after a restart.")),
    action("Weight", editWeight));
}

/** Renders a preview of the keys or shards that would move if the instance had this weight. */
function moves(named, weight) {
  const describe = ({ moved, to, is_last: isLast, shards }) => {
    if (shards !== null) {
      const fate = weight !== 0 ? "A new weight can move shards" : isLast ? "No instance is left to take them" : "They move to other instances";
      return `${named.instance} holds ${count(shards)} ${shards === 1 ? "shard" : "shards"}.${shards > 0 || weight !== 0 ? ` ${fate}.` : ""}`;
    }
    if (isLast) return "All keys lose their owner, because no other instance is available.";
    const others = to.length > 10 ? `, and ${count(to.length - 10)} more` : "";
    return moved === 0 ? "No keys move." : `${percent(moved)} of all keys move: ${to.slice(0, 10).map(([id, keys]) => `${id} gets ${percent(keys)}`).join(", ")}${others}.`;
  };
  return loaded(read("moves", { ...named, weight }), (preview) => make("p", { class: "user-text" }, describe(preview)));
}

function owner({ owners: [owner, ...others], handing_over: waits, shard }) {
  if (shard) return `Shard ${shard.number} ${shard.holder === null ? "has no holder" : `is held by ${shard.holder}`}.${shard.moving_to === null ? "" : ` It is moving to ${shard.moving_to}.`}`;
  if (owner === undefined) return "No owner: no instance is available.";
  return `${owner}${others.length > 0 ? `; fallback: ${others.join(", then ")}` : ""}.${waits ? ` ${waits} is draining and must hand over the key first.` : ""}`;
}

function holders(shards) {
  return [
    make("p", null, `${shards.count} shards, ${shards.unheld} without a holder, ${shards.moving} moving.`),
    shards.held.length > 0 && table([["Holder", ([id]) => id], ["Shards", ([, count]) => String(count), "number"]], shards.held),
    shards.moving > 0 && table([["Shard", (shard) => String(shard.number)], ["Holder", (shard) => shard.holder], ["Moving to", (shard) => shard.moving_to]], shards.moves),
  ];
}

/** Renders the owner of the key in the page's query, the holders of shards, and the ring diagram. */
export function ring(now, name, query, state) {
  const found = (result) => [query.key && make("p", { class: "user-text", role: "status" }, owner(result)), result.shards && holders(result.shards)];
  const loadPicture = async (_, signal) => `data:image/svg+xml,${encodeURIComponent(new TextDecoder().decode(await request("ring", name, { signal })))}`;
  const picture = () => loaded(live(address("ring", name), loadPicture), (src) => make("img", { src, alt: "Each instance's share of the hash ring, in percent" }));
  return section(now.is_sharded ? "Shards" : "Hash ring",
    form((values) => navigate({ ...query, ...values }), field("Find owner of key", { name: "key", value: query.key ?? "" }), make("button", null, "Find")),
    (query.key || now.is_sharded) && loaded(read("owner", { ...name, key: query.key ?? "" }), found),
    panel(state, "ring", "Ring diagram", picture));
}
