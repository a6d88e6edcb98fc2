// The members: who leads, who answers, how far each is, and what is wrong.

import { ask, button, change, chip, confirm, count, duration, facts, follow, make, moment, pause, redraw, section, size, table } from "./parts.js";
import { chart } from "./charts.js";
import { me } from "./me.js";

/** From one sample of the charts to the next. */
const STEP = 5000;
const KINDS = { critical: "bad", warning: "warn", note: "" };
const STATES = { up: ["up", "good"], impaired: ["impaired", "warn"], stale: ["stale", "bad"], unreachable: ["no answer", "bad"], removed: ["removed", "bad"] };

export async function cluster({ part, title, signal }) {
  let last = null;
  let samples = [];
  let drawn = () => {};
  const sample = async () => {
    while (!signal.aborted) {
      if (!document.hidden) samples = await ask("samples", {}, signal).catch(() => samples);
      drawn();
      await pause(signal, STEP);
    }
  };
  sample();
  const draw = (now, rate) => {
    const [notes, problems] = [true, false].map((areNotes) => now.findings.filter((found) => (found.severity === "note") === areNotes));
    redraw(part, title("Cluster"), headline(now), findings("Problems", problems), charts(samples, now.told_by), members(now), links(now), findings("Notes", notes), state(now, rate));
  };
  await follow(signal, "cluster", () => ({}), (now) => {
    const passed = last === null ? 0 : now.time_ms - last.time_ms;
    const rate = passed > 0 && now.zxid >= last.zxid ? ((now.zxid - last.zxid) * 1000) / passed : null;
    last = now;
    drawn = () => draw(now, rate);
    drawn();
  });
}

function charts(samples, member) {
  const rate = (value) => `${value < 10 ? value.toFixed(1) : count(Math.round(value))}/s`;
  const time = (value) => `${value.toFixed(value < 10 ? 1 : 0)} ms`;
  return section("Last minutes", make("div", { class: "charts" }, [
    chart("Transactions", samples, (sample) => sample.writes, rate),
    chart(`Requests at member ${member}`, samples, (sample) => sample.requests, rate),
    chart(`A write takes`, samples, (sample) => sample.write_ms, time),
    chart(`Its disk takes`, samples, (sample) => sample.disk_ms, time),
  ]));
}

/** Lets another member lead. */
async function lead(id) {
  const why = make("p", null, "Writes pause for a moment. No client loses its session.");
  await confirm(`Let member ${id} lead`, "Let it lead", () => change("POST", "leader", { to: id }), why);
}

/** Raises the rules, after a look at who can follow them. */
async function upgrade() {
  const looked = await ask("upgrade").catch((error) => ({ problems: [error.message] }));
  const problems = looked.problems.map((problem) => make("li", { class: "told" }, problem));
  const what = problems.length > 0 ? make("ul", null, problems) : make("p", null, `All members know rules ${looked.newest}. Older releases cannot take part afterwards, and there is no way back.`);
  await confirm("Finish the upgrade", "Raise the rules", () => change("POST", "upgrade"), what);
}

function headline(now) {
  const up = now.members.filter((member) => member.is_up !== false).length;
  const worst = now.findings[0]?.severity;
  const [kind, word] = worst === "critical" ? ["bad", "in trouble"] : worst === "warning" ? ["warn", "needs a look"] : ["good", "healthy"];
  const leader = now.leader === null ? "nobody leads" : `member ${now.leader} leads`;
  return make("p", { id: "health" }, chip(word, kind), ` ${up} of ${now.members.length} members answer, and ${leader}.`);
}

function findings(title, found) {
  if (found.length === 0) return null;
  const about = ({ member, what }) => (member === undefined || what.includes(`member ${member}`) ? "" : `member ${member}: `);
  const lines = found.map((found) =>
    make("li", null, chip(found.severity, KINDS[found.severity]), make("span", { class: "told" }, about(found) + found.what), make("span", { class: "remedy told" }, found.remedy)));
  return section(title, make("ul", { class: "findings" }, lines));
}

function members(now) {
  const state = (member) => chip(...(STATES[member.state] ?? ["not checked yet"]));
  const role = (member) => (member.id === now.leader ? make("strong", null, "leader") : member.is_voter ? "voter" : "learner");
  const of = (show) => (member) => (member.own === null ? null : show(member.own));
  const took = ({ id, answered_us: took }) => (id === now.told_by ? "this one" : took === null ? null : `${(took / 1000).toFixed(1)} ms`);
  const columns = [
    ["Member", (member) => make("strong", null, String(member.id))],
    ["Role", role],
    ["State", state],
    ["Clients", (member) => make("span", { class: "mono" }, member.client_address)],
    ["Applied", of((own) => count(own.applied_index)), "number"],
    ["Behind", of((own) => count(own.lag)), "number"],
    ["Sessions", of((own) => count(own.sessions)), "number"],
    ["Answers in", took, "number"],
    ["Log", of((own) => size(own.log_bytes)), "number"],
    ["Version", of((own) => own.version)],
  ];
  if (me.may_write) {
    const may = (member) => member.is_voter && member.state === "up" && member.id !== now.leader;
    columns.push(["", (member) => (may(member) ? button("Let it lead", () => lead(member.id), `Let member ${member.id} lead`) : "")]);
  }
  return section("Members", table(columns, now.members));
}

/** Other clusters, whose services stand in for this one's. */
function links(now) {
  if (now.links.length === 0) return null;
  const kinds = { connected: "good", refused: "bad" };
  return section("Linked clusters", table([
    ["Cluster", ({ name }) => make("strong", null, name)],
    ["State", ({ state }) => chip(state, kinds[state] ?? "warn")],
    ["For", ({ since_ms: since }) => since > 0 && duration(now.time_ms - since)],
    ["Lag", ({ lag_ms: lag }) => lag !== null && duration(lag), "number"],
    ["Services", ({ counts: [services] }) => count(services), "number"],
    ["Instances", ({ counts: [, instances] }) => count(instances), "number"],
    ["Stale services", ({ counts: [, , stale] }) => count(stale), "number"],
  ], now.links));
}

function state(now, rate) {
  const [free, reserve] = now.disk;
  const [rules, known] = now.rules;
  const backups = now.backups.map((backup) =>
    make("div", { class: "told" }, `${backup.name} in ${backup.place} reaches to ${moment(backup.time_ms)}, ${duration(now.time_ms - backup.time_ms)} ago`));
  return section("State", facts([
    ["Nodes", `${count(now.counts.znodes)}, with ${size(now.counts.data_bytes)} of values`],
    ["Sessions", `${count(now.counts.sessions)}, with ${count(now.counts.ephemerals)} ephemeral nodes`],
    ["Transactions", `${count(now.zxid)}${rate === null ? "" : `, ${rate < 10 ? rate.toFixed(1) : count(Math.round(rate))} a second`}`],
    ["Term", count(now.term)],
    [`Disk of member ${now.told_by}`, `${size(free)} free; below ${size(reserve)} nothing may grow`],
    ["Rules", known > rules ? make("span", null, `${rules}; member ${now.told_by} knows ${known} `, me.may_write && button("Finish the upgrade", upgrade)) : String(rules)],
    ["Backups", backups.length === 0 ? "none known" : make("div", null, backups)],
    ["Cluster", make("span", { class: "mono" }, now.id)],
  ]));
}
