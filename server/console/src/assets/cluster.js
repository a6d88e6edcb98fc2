// The Cluster page: the leader, each member's state and lag, and health findings.

import { button, chip, count, definitionList, duration, formatTime, loaded, section, size, table, title } from "./common.js";
import { chart } from "./charts.js";
import { denial, me } from "./account.js";
import { ask } from "./dialog.js";
import { change, get, read } from "./live.js";
import { make } from "./view.js";

const KINDS = { critical: "bad", warning: "warn", note: "" };
const STATES = { up: ["up", "good"], impaired: ["impaired", "warn"], stale: ["stale", "bad"], unreachable: ["unreachable", "bad"], removed: ["removed", "bad"] };

export function cluster() {
  return [title("Cluster"), loaded(read("cluster"), (now) => {
    const samples = read("samples").value ?? [];
    const [notes, problems] = [true, false].map((areNotes) => now.findings.filter((found) => (found.severity === "note") === areNotes));
    return [headline(now), findings("Problems", problems), charts(samples, now.told_by), members(now), links(now), findings("Notes", notes), state(now, samples.at(-1)?.writes ?? null)];
  }, denial)];
}

function charts(samples, member) {
  const points = (name) => samples.map((sample) => ({ time: sample.time_ms, value: sample[name] }));
  return section("Recent activity", make("div", { class: "charts" }, [
    chart("Transactions", points("writes"), "/s"),
    chart(`Requests on member ${member}`, points("requests"), "/s"),
    chart("Write latency", points("write_ms"), " ms"),
    chart("Disk sync latency", points("disk_ms"), " ms"),
  ]));
}

/** Transfers leadership to a member after confirmation. */
function transferLeadership(id) {
  ask({
    title: `Transfer leadership to member ${id}`,
    label: "Transfer leadership",
    body: () => make("p", null, "Writes pause briefly. Client sessions are not affected."),
    submit: () => change("POST", "leader", { to: id }),
    done: () => `Member ${id} has taken over as the leader.`,
  });
}

/** Upgrades the cluster version, after a dry run that lists the members that block the upgrade. */
function upgrade() {
  ask({
    title: "Upgrade cluster version",
    label: "Upgrade",
    isScan: true,
    load: () => get("upgrade"),
    body: ({ problems, newest }) => (problems.length > 0 ? make("ul", null, problems.map((problem) => make("li", { class: "user-text" }, problem))) : make("p", null, `All members support cluster version ${newest}. After the upgrade, older releases cannot join the cluster. This cannot be undone.`)),
    submit: async () => {
      const { problems } = await change("POST", "upgrade");
      if (problems.length > 0) throw new Error(problems.join("\n"));
    },
    isDone: ({ now, newest }) => now === newest,
    done: () => "Upgraded the cluster version.",
  });
}

function headline(now) {
  const up = now.members.filter((member) => member.is_up !== false).length;
  const worst = now.findings[0]?.severity;
  const [kind, word] = worst === "critical" ? ["bad", "critical"] : worst === "warning" ? ["warn", "warning"] : ["good", "healthy"];
  const leader = now.leader === null ? "there is no leader" : `member ${now.leader} is the leader`;
  return make("p", { id: "health" }, chip(word, kind), ` ${up} of ${now.members.length} members are reachable, and ${leader}.`);
}

function findings(title, found) {
  if (found.length === 0) return null;
  const about = ({ member, what }) => (member === undefined || what.includes(`member ${member}`) ? "" : `member ${member}: `);
  const lines = found.map((found) =>
    make("li", null, chip(found.severity, KINDS[found.severity]), make("span", { class: "user-text" }, about(found) + found.what), make("span", { class: "remedy user-text" }, found.remedy)));
  return section(title, make("ul", { class: "findings" }, lines));
}

function members(now) {
  const state = (member) => chip(...(STATES[member.state] ?? ["not checked yet"]));
  const role = (member) => (member.id === now.leader ? make("strong", null, "leader") : member.is_voter ? "voter" : "observer");
  const of = (show) => (member) => (member.own === null ? null : show(member.own));
  const took = ({ id, answered_us: took }) => (id === now.told_by ? "local" : took === null ? null : `${(took / 1000).toFixed(1)} ms`);
  const columns = [
    ["Member", (member) => make("strong", null, String(member.id))],
    ["Role", role],
    ["State", state],
    ["Client address", (member) => make("span", { class: "mono" }, member.client_address)],
    ["Applied", of((own) => count(own.applied_index)), "number"],
    ["Lag", of((own) => count(own.lag)), "number"],
    ["Sessions", of((own) => count(own.sessions)), "number"],
    ["Round trip", took, "number"],
    ["Log size", of((own) => size(own.log_bytes)), "number"],
    ["Version", of((own) => own.version)],
  ];
  if (me.may_write) {
    const may = (member) => member.is_voter && member.state === "up" && member.id !== now.leader;
    columns.push(["", (member) => (may(member) ? button("Transfer leadership", () => transferLeadership(member.id), `Transfer leadership to member ${member.id}`) : "")]);
  }
  return section("Members", table(columns, now.members, "wide", ({ id }) => id));
}

/** Renders the linked clusters, whose services are used for failover. */
function links(now) {
  if (now.links.length === 0) return null;
  const kinds = { connected: "good", refused: "bad" };
  return section("Linked clusters", table([
    ["Cluster", ({ name }) => make("strong", null, name)],
    ["State", ({ state }) => chip(state, kinds[state] ?? "warn")],
    ["Time in state", ({ since_ms: since }) => since > 0 && duration(now.time_ms - since)],
    ["Lag", ({ lag_ms: lag }) => lag !== null && duration(lag), "number"],
    ["Services", ({ counts: [services] }) => count(services), "number"],
    ["Instances", ({ counts: [, instances] }) => count(instances), "number"],
    ["Stale services", ({ counts: [, , stale] }) => count(stale), "number"],
  ], now.links));
}

function state(now, rate) {
  const [free, reserve] = now.disk;
  const [headroom, usable] = now.memory;
  const [version, known] = now.rules;
  const backups = now.backups.map((backup) =>
    make("div", { class: "user-text" }, `${backup.name} in ${backup.place} is restorable up to ${formatTime(backup.time_ms)}, ${duration(now.time_ms - backup.time_ms)} ago`));
  return section("State", definitionList([
    ["Nodes", `${count(now.counts.znodes)}, with ${size(now.counts.data_bytes)} of data`],
    ["Sessions", `${count(now.counts.sessions)}, with ${count(now.counts.ephemerals)} ephemeral nodes`],
    ["Transactions", `${count(now.zxid)}${rate === null ? "" : `, ${rate < 10 ? rate.toFixed(1) : count(Math.round(rate))} per second`}`],
    ["Term", count(now.term)],
    [`Disk of member ${now.told_by}`, `${size(free)} free; writes that add data are rejected below ${size(reserve)}`],
    [`Memory of member ${now.told_by}`, usable === 0 ? "unknown" : `${size(headroom)} of ${size(usable)} left for more data`],
    ["Cluster version", known > version ? make("span", null, `${version}; member ${now.told_by} supports ${known} `, me.may_write && button("Upgrade cluster version", upgrade)) : String(version)],
    ["Backups", backups.length === 0 ? "none reported" : make("div", null, backups)],
    ["Cluster ID", make("span", { class: "mono" }, now.id)],
  ]));
}
