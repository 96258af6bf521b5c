// CPU, memory and requests over time. Nodes measure only while somebody looks, so the history is this tab's own.
"use strict";

const longestSpan = 30 * 60000; // ms
const shortestSpan = 60000;
const longestGap = 30000; // that a line bridges
const longestRepeat = 7000; // of one measurement in the states that follow it
const maxHistories = 20;
const histories = new Map(); // by selection, the last used last

// recordSample returns the history of a selection of pods.
function recordSample(selection, { time, load, traffic }) {
  const now = Date.parse(time), samples = (histories.get(selection) ?? []).filter((s) => s.time > now - longestSpan && s.time < now);
  if (load?.measured || traffic) samples.push({ time: now, ...load?.measured ? load : {}, ...traffic });
  histories.delete(selection);
  histories.set(selection, samples);
  if (histories.size > maxHistories) histories.delete(histories.keys().next().value);
  return samples;
}

const hasCharts = (state) => state.samples.length > 0 && !state.detail?.unavailable;

// chart draws fields of the samples, each in its tone. The first has the figure and sets the scale, which begins at 0.
function chart({ samples, time }, title, tones, format, unit, note) {
  const [field] = Object.keys(tones), known = samples.filter((s) => s[field] !== undefined), now = Date.parse(time);
  if (!known.length) return false;
  const span = Math.max(now - samples[0].time, shortestSpan), peak = Math.max(...known.map((s) => s[field])), stretches = [];
  for (const s of known) {
    const last = stretches.at(-1)?.at(-1), pause = s.time - last?.time;
    if (!last || pause > longestGap) stretches.push([s]);
    else if (pause > longestRepeat || s === known.at(-1) || Object.keys(tones).some((name) => s[name] !== last[name])) stretches.at(-1).push(s);
  }
  const x = (s) => (1000 - 1000 * (now - s.time) / span).toFixed(1);
  const paths = Object.entries(tones).filter(([name]) => name === field || known.some((s) => s[name] > 0)).map(([name, tone]) => {
    const line = (stretch) => `M${stretch.map((s) => `${x(s)},${(100 - 100 * s[name] / (peak || 1)).toFixed(1)}`).join("L")}h0`;
    return [element(`path.area.${tone}`, { d: stretches.map((stretch) => `${line(stretch)}V100H${x(stretch[0])}Z`).join("") }),
      element(`path.line.${tone}`, { d: stretches.map(line).join("") })];
  });
  return element("div.panel.card.chart", { "data-chart": field },
    element("div.ends", element("h2", title), muted(note)),
    element("div.ends", element("p.figure", known.at(-1).time === now ? format(known.at(-1)[field]) : "–", " ", muted(unit)),
      muted(`peak ${format(peak)}`)),
    element("svg", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", "aria-hidden": true }, paths),
    element("div.ends", muted(formatClock(now - span)), muted(formatClock(now))));
}

function drawCharts(state) {
  const { load, traffic, pods, detail } = state;
  const covered = load && !detail?.pod && (load.measured < load.running ? `${formatCount(load.measured)} of ` : "") +
    countOf(load.running, pods.filter ? "matching pod" : "running pod");
  draw("charts",
    chart(state, "CPU", { cpu: "busy" }, formatCores, "cores", covered),
    chart(state, "Memory", { memory: "busy" }, formatBytes, "", covered),
    chart(state, "Requests through the gateway", { requests: "good", errors: "bad" }, formatDecimal, "a second",
      traffic && (traffic.errors ? `${formatDecimal(traffic.errors)} errors a second` : "no errors")));
}
