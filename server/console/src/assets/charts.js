// Sparkline charts of recent samples.

import { duration, make } from "./common.js";

const [WIDTH, HEIGHT] = [240, 48];
const svg = (name, attributes, ...children) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
};

/** Renders a line chart with its latest and peak values. `value` returns null for a gap, and `format` formats a value. */
export function chart(title, samples, value, format) {
  const values = samples.map(value);
  const known = values.filter((one) => one !== null);
  const top = Math.max(...known, 0);
  const last = known.length === 0 ? "no data" : format(known.at(-1));
  const x = (index) => (index * WIDTH) / Math.max(1, values.length - 1);
  const y = (one) => HEIGHT - 2 - (top === 0 ? 0 : (one * (HEIGHT - 6)) / top);
  let isOpen = false;
  const path = values.map((one, index) => {
    const step = one === null ? "" : `${isOpen ? "L" : "M"}${x(index).toFixed(1)} ${y(one).toFixed(1)}`;
    isOpen = one !== null;
    return step;
  });
  const range = samples.length < 2 ? "" : `, peak ${format(top)} in ${duration(samples.at(-1).time_ms - samples[0].time_ms)}`;
  const line = svg("path", { d: path.join(""), fill: "none", stroke: "currentColor", "stroke-width": "1.5" });
  const picture = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": `${title}: ${last}${range}` }, line);
  return make("figure", null, make("figcaption", null, title, " ", make("strong", null, last), make("span", { class: "dim" }, range)), picture);
}
