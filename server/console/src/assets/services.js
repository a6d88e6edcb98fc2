// The Services page. `#/services/NAMESPACE/SERVICE` shows one service's instances, grouped by zone.

import { chip, count, definitionList, field, form, loaded, navigate, paged, section, table, tableHead, tableRows, title, userText } from "./common.js";
import { instanceActions, policy, ring } from "./balancing.js";
import { denial, me } from "./account.js";
import { make } from "./view.js";

const KINDS = { passing: "good", warning: "warn", critical: "bad", draining: "warn", maintenance: "" };

export function services({ segments: [namespace, service], query, state }) {
  const { status, tag, idle, zone } = query;
  // `#/services/TEXT` lists the matches of a search.
  const filter = { search: (query.search ?? (service ? "" : namespace) ?? "").trim(), status, tag };
  if (!service) {
    const source = paged(state, "services", "services", (last) => `${last.namespace}/${last.service}`, {}, filter);
    return [title("Services"), filterForm("Service or instance", { ...query, ...filter }), loaded(source, (now) => all(now, filter), denial)];
  }
  const name = { namespace, service };
  const draw = (now) => [
    panic(now),
    policy(now, name),
    filterForm("Instance or address", query, [
      field("Caller's zone", { name: "zone", value: zone ?? "" }),
      field("Only without traffic", { name: "idle", type: "checkbox", checked: Boolean(idle), onchange: submitForm }),
    ]),
    instances(now, name),
    ring(now, name, query, state),
  ];
  const source = paged(state, "service", "instances", ({ id }) => id, name, { ...filter, idle, zone });
  return [title(`${namespace}/${service}`), make("p", null, make("a", { href: "#/services" }, "All services")), loaded(source, draw, denial)];
}

const submitForm = ({ target }) => target.form.requestSubmit();

function filterForm(label, query, further) {
  return make("div", { class: "filter" }, form((values) => navigate({ key: query.key, ...values }),
    field(label, { name: "search", type: "search", value: query.search ?? "" }),
    field("Status", { name: "status", value: query.status ?? "", onchange: submitForm }, ["", ...Object.keys(KINDS)]),
    field("Tag", { name: "tag", type: "search", value: query.tag ?? "" }),
    further,
    make("button", null, "Search")));
}

const panic = (now) => make("div", null, now.is_panicking && make("p", null, chip("panic mode", "bad"), " Too few instances are usable, so critical ones receive traffic too."));

const nothing = () => section(null, make("p", null, "No services are registered, or you lack permission to view them."), make("p", { class: "dim mono" }, "quorate service register --help"));

function all({ services, showMore }, { search, status, tag }) {
  if (services.length === 0) return search || status || tag ? section(null, make("p", null, "No service or instance matches.")) : nothing();
  // A service's page opens with the instances that were searched for.
  const address = ({ namespace, service, is_found_by_instance: isFound }) => {
    const query = new URLSearchParams(Object.entries({ search: isFound && search, status, tag }).filter(([, value]) => value));
    return `#/services/${encodeURIComponent(namespace)}/${encodeURIComponent(service)}${query.size > 0 ? `?${query}` : ""}`;
  };
  const statuses = (service) => Object.entries(service.statuses).map(([status, number]) => chip(`${count(number)} ${status}`, KINDS[status]));
  const columns = [
    ["Service", (service) => make("a", { href: address(service), class: "user-text" }, service.registered_as ?? service.service)],
    ["Namespace", (service) => userText(service.namespace)],
    ["Instances", (service) => make("span", null, Object.keys(service.statuses).length === 0 ? "none" : statuses(service), service.is_panicking && chip("panic mode", "bad"))],
    ["Zones", (service) => (service.zones.length === 0 ? null : userText(service.zones.join(", ")))],
  ];
  return section(null, table(columns, services, "wide", ({ namespace, service }) => `${namespace}/${service}`), showMore);
}

function instances(now, name) {
  const load = ({ load }) => load !== null && make("span", null, make("meter", { min: "0", max: "1000", high: "800", value: String(load), "aria-hidden": "true" }), ` ${Math.round(load / 10)} %`);
  const status = (instance) => make("span", null, chip(instance.status, KINDS[instance.status]), instance.reason && make("span", { class: "user-text dim" }, ` ${instance.reason}`), instance.no_traffic && make("div", { class: "dim" }, instance.no_traffic));
  const metadata = ({ metadata }) => {
    const pairs = Object.entries(metadata);
    const shown = pairs.map(([key, value]) => [userText(key), userText(value)]);
    return pairs.length > 0 && make("details", null, make("summary", null, pairs.length === 1 ? "1 entry" : `${pairs.length} entries`), definitionList(shown));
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
  if (me.may_write) columns.push(["", (instance) => instanceActions(instance, name)]);
  const zones = Map.groupBy(now.instances, ({ region, zone }) => [region, zone].filter(Boolean).join(" / ") || "No zone");
  if (now.total === 0) return section(null, make("p", null, "This service has no instances, or you lack permission to view them."));
  const matching = now.matching === now.total ? "" : ` ${count(now.matching)} ${now.matching === 1 ? "matches" : "match"} the filter.`;
  // One table for all zones keeps their columns aligned.
  const groups = [...zones.keys()].sort().map((zone) => make("tbody", { key: zone },
    make("tr", { class: "group" }, make("th", { scope: "rowgroup", colspan: columns.length }, make("h2", { class: "user-text" }, zone))),
    tableRows(columns, zones.get(zone), ({ id }) => id)));
  return section(null,
    make("p", null, `${count(now.receivers)} of ${count(now.total)} instances get traffic.${matching}`),
    groups.length > 0 && make("table", { class: "wide" }, tableHead(columns), groups),
    now.showMore);
}
