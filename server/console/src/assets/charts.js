// Line charts of recent samples. The axis labels are HTML, so they keep their size when the plot is stretched.

import { make } from "./view.js";

/** @typedef {{time: number, value: number | null}} Point `time` is in milliseconds, and a null value is a gap. */

const MINUTE = 60_000;

/**
 * Renders a line chart with its latest and peak values.
 * @param {string} title
 * @param {Point[]} points
 * @param {string} unit Appended to each value, such as "/s" or " ms".
 */
export function chart(title, points, unit) {
  const format = (/** @type {number} */ value) => value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 }) + unit;
  const values = points.flatMap(({ value }) => value ?? []);
  const peak = Math.max(...values, 0);
  const latest = values.length === 0 ? "no data" : format(values[values.length - 1]);
  const peakText = values.length < 2 ? "" : `, peak ${format(peak)}`;

  const top = axisMaximum(peak);
  const end = points.at(-1)?.time ?? 0;
  const elapsed = end - (points[0]?.time ?? 0);
  // An even number of minutes gives the middle label a whole number.
  const minutes = 2 * Math.max(1, Math.ceil(elapsed / (2 * MINUTE)));
  const steps = points.map(({ time, value }, index) => {
    if (value === null) return "";
    const x = (100 * (1 - (end - time) / (minutes * MINUTE))).toFixed(1);
    const y = (100 * (1 - value / top)).toFixed(1);
    // A segment of length zero draws a sample between two gaps as a dot.
    return index === 0 || points[index - 1].value === null ? `M${x} ${y}h0` : `L${x} ${y}`;
  });

  const description = `${title}: ${latest}${peakText} in the last ${minutes} minutes`;
  const plot = make("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": description },
    make("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100M0 0V100M50 0V100M100 0V100" }), make("path", { class: "line", d: steps.join("") }));
  return make("figure", null,
    make("figcaption", null, make("div", null, title), make("strong", null, latest), make("span", { class: "dim" }, peakText)),
    axis("value-axis", [top, top / 2, 0].map(format)),
    plot,
    axis("time-axis", [`−${minutes} min`, `−${minutes / 2} min`, "now"]));
}

/**
 * Rounds a peak up to a number whose half is also round.
 * @param {number} peak
 */
function axisMaximum(peak) {
  if (peak === 0) return 1;
  const magnitude = 10 ** Math.floor(Math.log10(peak));
  return magnitude * ([1, 2, 3, 4, 6, 8].find((factor) => factor * magnitude >= peak) ?? 10);
}

/**
 * @param {string} kind
 * @param {string[]} labels
 */
function axis(kind, labels) {
  return make("div", { class: kind, "aria-hidden": "true" }, labels.map((label) => make("span", null, label)));
}
