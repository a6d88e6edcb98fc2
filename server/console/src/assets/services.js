// The Services page. `#/services/NAMESPACE/SERVICE` shows one service's instances, grouped by zone.

import { chip, count, definitionList, follow, get, make, pagedTable, redraw, section, table, tableBody, userText } from "./common.js";
import { instanceActions, policy, ring } from "./balancing.js";
import { me } from "./account.js";

const KINDS = { passing: "good", warning: "warn", critical: "bad", draining: "warn", maintenance: "" };

/** The chosen status and tag. They also apply to the service that the user opens from the filtered list. */
const filter = { status: "", tag: "" };

export async function services({ part, title, segments, signal }) {
  // Live updates stop once the user loads more rows, because a re-render would discard those rows.
  const rest = { isShown: false };
  const [namespace, service] = segments;
  if (service) {
    const query = { namespace, service };
    // Keep the ring form outside the live area, so that updates do not clear its input.
    const summary = make("div");
    const live = make("div");
    part.replaceChildren(summary, filterForm(), live, ring(query, signal));
    await follow(signal, "service", () => ({ ...query, ...filter }), (now) => {
      if (rest.isShown) return;
      redraw(summary, title(`${namespace}/${service}`), make("p", null, make("a", { href: "#/services" }, "All services")), panic(now), policy(now, query));
      redraw(live, instances(now, query, rest, signal));
    });
    return;
  }
  // `#/services/TEXT` lists the matches of a search.
  const query = { search: segments[0] ?? "", ...filter };
  const [heading, live] = [make("div"), make("div")];
  part.replaceChildren(heading, searchForm(query.search), filterForm(), live);
  await follow(signal, "services", () => query, (now) => {
    if (rest.isShown) return;
    redraw(heading, title("Services"));
    const empty = query.search || filter.status || filter.tag ? section(null, make("p", null, "No service or instance matches.")) : nothing();
    redraw(live, now.services.length === 0 ? empty : all(now, query, rest, signal));
  });
}

function searchForm(text) {
  const field = make("input", { id: "service-search", autocomplete: "off", spellcheck: "false", type: "search", value: text });
  const form = make("form", null, make("label", { for: "service-search" }, "Service or instance"), field, make("button", null, "Search"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    location.hash = `#/services/${encodeURIComponent(field.value.trim())}`;
  });
  return make("div", { class: "search" }, form);
}

function filterForm() {
  const option = (/** @type {string} */ name) => make("option", { value: name, selected: name === filter.status }, name || "any");
  const status = make("select", { id: "filter-status" }, ["", ...Object.keys(KINDS)].map(option));
  const tag = make("input", { id: "filter-tag", autocomplete: "off", spellcheck: "false", type: "search", value: filter.tag });
  const form = make("form", null, make("label", { for: "filter-status" }, "Status"), status, make("span", { class: "named" }, make("label", { for: "filter-tag" }, "Tag"), tag, make("button", null, "Filter")));
  status.addEventListener("change", () => form.requestSubmit());
  form.addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    filter.status = status.value;
    filter.tag = tag.value.trim();
    // Load the page again, which also ends the live updates of the old query.
    dispatchEvent(new HashChangeEvent("hashchange"));
  });
  return form;
}

const panic = (now) => make("div", null, now.is_panicking && make("p", null, chip("panic mode", "bad"), " Too few instances are usable, so critical ones receive traffic too."));

const nothing = () => section(null, make("p", null, "No services are registered, or you lack permission to view them."), make("p", { class: "dim mono" }, "quorate service register --help"));

function all(first, query, rest, signal) {
  const address = ({ namespace, service }) => `#/services/${encodeURIComponent(namespace)}/${encodeURIComponent(service)}`;
  const statuses = (service) => Object.entries(service.statuses).map(([status, number]) => chip(`${count(number)} ${status}`, KINDS[status]));
  const columns = [
    ["Service", (service) => make("a", { href: address(service), class: "user-text" }, service.registered_as ?? service.service)],
    ["Namespace", (service) => userText(service.namespace)],
    ["Instances", (service) => make("span", null, Object.keys(service.statuses).length === 0 ? "none" : statuses(service), service.is_panicking && chip("panic mode", "bad"))],
    ["Zones", (service) => (service.zones.length === 0 ? null : userText(service.zones.join(", ")))],
  ];
  const next = (last) => {
    rest.isShown = true;
    return get("services", { ...query, after: `${last.namespace}/${last.service}` }, signal);
  };
  return section(null, pagedTable(columns, first, "services", next));
}

function instances(now, query, rest, signal) {
  const load = ({ load }) => load !== null && make("span", null, make("meter", { min: "0", max: "1000", high: "800", value: String(load), "aria-hidden": "true" }), ` ${Math.round(load / 10)} %`);
  const status = (instance) => make("span", null, chip(instance.status, KINDS[instance.status]), instance.reason && make("span", { class: "user-text dim" }, ` ${instance.reason}`), instance.no_traffic && make("div", { class: "dim" }, instance.no_traffic));
  const metadata = ({ id, metadata }) => {
    const pairs = Object.entries(metadata);
    const shown = pairs.map(([key, value]) => [userText(key), userText(value)]);
    return pairs.length > 0 && make("details", { "data-key": id }, make("summary", null, pairs.length === 1 ? "1 entry" : `${pairs.length} entries`), definitionList(shown));
  };
  const checks = ({ checks }) => {
    const shown = checks.map(({ id, health, output }) => make("div", null, chip(id, KINDS[health.toLowerCase()]), make("span", { class: "user-text dim" }, ` ${output}`)));
    return shown.length > 0 ? make("div", null, shown) : null;
  };
  const columns = [
    ["Instance", (instance) => make("span", null, make("span", { class: "user-text unbroken" }, instance.registered_as?.join(" on ") ?? instance.id), instance.tags.length > 0 && make("div", { class: "user-text dim" }, instance.tags.join(", ")))],
    ["Address", (instance) => make("span", { class: "user-text mono unbroken" }, instance.endpoint)],
    ["Status", status],
    ["Checks", checks],
    ["Weight", (instance) => count(instance.weight), "number"],
    ["Traffic", (instance) => `${Math.ceil(instance.traffic * 1000 - 1e-6) / 10 || 0} %`, "number"],
    ["Load", (instance) => load(instance) || null],
    ["Version", (instance) => (instance.version === "" ? null : userText(instance.version))],
    ["Metadata", (instance) => metadata(instance) || null],
  ];
  if (me.may_write) columns.push(["", (instance) => instanceActions(instance, query)]);
  const zones = Map.groupBy(now.instances, ({ region, zone }) => [region, zone].filter(Boolean).join(" / ") || "No zone");
  if (zones.size === 0) {
    const why = filter.status || filter.tag ? "No instance matches the filter." : "This service has no instances, or you lack permission to view them.";
    return section(null, make("p", null, why));
  }
  // One table for all zones keeps their columns aligned.
  const all = table(columns, []);
  for (const [zone, instances] of [...zones].sort()) {
    const group = tableBody(columns, instances);
    group.prepend(make("tr", { class: "group" }, make("th", { scope: "rowgroup", colspan: columns.length }, make("h2", { class: "user-text" }, zone))));
    all.append(group);
  }
  const next = (last) => {
    rest.isShown = true;
    return get("service", { ...query, ...filter, after: (last ?? now.instances.at(-1)).id }, signal);
  };
  const others = now.more && section("More", pagedTable(columns, { instances: [], more: true }, "instances", next));
  return make("div", null, section(null, all), others);
}
