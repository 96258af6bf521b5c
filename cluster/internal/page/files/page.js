// Polls state.json for the view that the address names, and draws it.
"use strict";

const pollInterval = 1000; // ms
const requestTimeout = 10000;
const typingPause = 200;

// The API server's scripts replace these.
const hooks = {
  fetchState: (url, options) => fetch(url, options), // without an answer, nothing is drawn
  parameters: () => ({}),
  revisionAction: () => false,
  drawn: () => {}, // gets the state, or nothing when the view is cleared
};

let shown; // the last state
let view = ""; // such as "pod/default/web-0"
let anchor; // the section to scroll to once it is drawn
let timer, request;

const isListed = (list) => list && !list.forbidden;

// By id: how to draw a section, and whether a state has it.
const sections = {
  summary: [drawSummary, (s) => !s.detail],
  subject: [drawSubject, (s) => s.detail],
  facts: [drawFacts, (s) => s.detail && !s.detail.unavailable],
  parts: [drawParts, (s) => s.detail?.pod || s.detail?.set?.revisions || s.detail?.labels],
  charts: [drawCharts, hasCharts],
  nodes: [drawNodes, (s) => isListed(s.nodes)],
  sets: [drawSets, (s) => isListed(s.sets)],
  reach: [drawReach, (s) => isListed(s.reach)],
  pods: [drawPods, (s) => !s.detail?.pod && !s.detail?.unavailable],
  events: [drawEvents, (s) => isListed(s.events)],
  services: [drawServices, (s) => isListed(s.services)],
  routes: [drawRoutes, (s) => isListed(s.routes)],
  volumes: [drawVolumes, (s) => isListed(s.volumes)],
  images: [drawImages, (s) => isListed(s.images)],
  store: [drawStore, (s) => !s.detail && !s.restricted],
};

function drawState(state) {
  drawHeader(state);
  for (const [id, [drawSection, isShown]] of Object.entries(sections)) {
    byId(id).hidden = !isShown(state);
    if (isShown(state)) drawSection(state);
    if (!state.detail) document.querySelector(`nav [href="#${id}"]`)?.toggleAttribute("hidden", !isShown(state));
  }
  byId("facts").classList.toggle("alone", byId("parts").hidden);
  byId("events").classList.toggle("alone", Boolean(state.detail));
  hooks.drawn(state);
  anchor?.scrollIntoView();
  anchor = undefined;
}

function drawConnection(failure) {
  document.body.classList.toggle("lost", Boolean(failure));
  draw("connection", failure ? badge("Lost", "Disconnected") : badge("Ready", shown.refresh < 2 ? "Live" : `Live, every ${Math.round(shown.refresh)} s`));
  if (failure) {
    const since = shown ? ` This is the state of ${formatClock(shown.time)}.` : "";
    draw("notice", element("p.bad", `No answer from ${shown?.node ?? "the node"} (${failure}). Trying again.${since}`));
  } else {
    const doubt = shown.caughtUp ? "" : " What it shows may be out of date.";
    draw("notice", !shown.ready && element("p.warn", `${shown.node} is not ready${shown.waiting ? `: ${shown.waiting}` : ""}.${doubt}`));
  }
}

const pageURL = (relative) => new URL(relative, location.origin + location.pathname);
const wordsOf = (id) => byId(id).value.trim().split(/\s+/).slice(0, 8).join(" "); // the node takes no more

async function fetchState(signal) {
  const selection = { view, filter: wordsOf("filter"), ...hooks.parameters() }, url = pageURL("state.json");
  url.search = new URLSearchParams(Object.entries({ ...selection, nodes: wordsOf("node-filter") }).filter(([, value]) => value));
  const response = await hooks.fetchState(url, { signal });
  if (!response || response.status === 429) return undefined; // too many queries: the next round gets its turn
  if (!response.ok) throw new Error(`status ${response.status}`);
  const state = await response.json();
  return { ...state, samples: recordSample(JSON.stringify(selection), state) };
}

// poll replaces any request that is under way, so that an old filter's answer cannot arrive last.
async function poll() {
  clearTimeout(timer);
  request?.abort();
  const own = request = new AbortController();
  const deadline = setTimeout(() => own.abort(), requestTimeout);
  let failure;
  const state = await fetchState(own.signal).catch((error) => { failure = own.signal.aborted ? "timeout" : error.message; });
  clearTimeout(deadline);
  if (own !== request) return;
  if (!document.hidden) schedulePoll(pollInterval);
  if (state) drawState(shown = state);
  if (state || failure) drawConnection(failure);
}

function schedulePoll(delay) {
  clearTimeout(timer);
  timer = setTimeout(poll, delay);
}

function viewInAddress() {
  try {
    return /^#(pod|set|node)\/./.test(location.hash) ? decodeURIComponent(location.hash.slice(1)) : "";
  } catch {
    return "";
  }
}

// openView first clears the last one, so that nobody acts on that under the address of another.
function openView() {
  view = viewInAddress();
  anchor = location.hash ? byId(location.hash.slice(1)) : undefined;
  byId("filter").value = "";
  for (const id of Object.keys(sections)) byId(id).hidden = true;
  hooks.drawn();
  scrollTo(0, 0);
  poll();
}

for (const id of ["filter", "node-filter"]) byId(id).addEventListener("input", () => schedulePoll(typingPause));
document.addEventListener("visibilitychange", () => document.hidden || poll());
document.addEventListener("click", ({ target }) => {
  const button = target.closest("[data-filter]");
  if (!button) return;
  byId("filter").value = button.dataset.filter;
  byId("pods").scrollIntoView({ block: "nearest" });
  poll();
});
addEventListener("hashchange", () => viewInAddress() === view || openView());
document.addEventListener("DOMContentLoaded", openView); // after all scripts
