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
  logAdvice,
  drawn: () => {}, // gets the state, or nothing when the view is cleared
};

let shown; // the last state, with a member "failure" while the node gives none
let view = ""; // such as "pod/default/web-0"
let arrive; // puts the user in place once the view is drawn
let timer, request;

const isListed = (list) => list && !list.forbidden;

// By id: how to draw a section, and whether a state has it.
const sections = {
  health: [drawHealth, (s) => !s.detail],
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
  document.body.classList.toggle("stale", isStale(state));
  drawHeader(state);
  drawConnection(state);
  for (const [id, [drawSection, isShown]] of Object.entries(sections)) {
    byId(id).hidden = !isShown(state);
    if (isShown(state)) drawSection(state);
    if (!state.detail) document.querySelector(`nav [href="#${id}"]`)?.toggleAttribute("hidden", !isShown(state));
  }
  byId("facts").classList.toggle("alone", byId("parts").hidden);
  byId("events").classList.toggle("alone", Boolean(state.detail));
  hooks.drawn(state);
  arrive?.();
  arrive = undefined;
}

const describeFailure = ({ message, isAnswer }, node = "the node") =>
  isAnswer ? `Answer from ${node}: ${message}.` : `No answer from ${node} (${message}).`;

function drawConnection({ failure, node, time, refresh, ready, caughtUp, waiting, noQuorum }) {
  if (failure) {
    const since = time ? ` This is the state of ${formatClock(time)}.` : "";
    draw("connection", badge("Lost", failure.isAnswer ? "Unavailable" : "Disconnected"));
    draw("notice", element("p.bad", `${describeFailure(failure, node)} Trying again.${since}`));
    return;
  }
  const trouble = noQuorum ?? `${node} is not ready${waiting ? `: ${waiting}` : ""}.`, doubt = caughtUp ? "" : " What it shows may be out of date.";
  draw("connection", badge("Ready", !caughtUp ? "Connected" : refresh < 2 ? "Live" : `Live, every ${Math.round(refresh)} s`));
  draw("notice", !ready && element(noQuorum ? "p.bad" : "p.warn", { title: waiting }, trouble, doubt));
}

// drawFailure shows the last state of the view, or says that there is none.
function drawFailure(failure) {
  if (!shown) return drawConnection({ failure });
  if (arrive) {
    const { cluster, node } = shown, unavailable = "This view cannot be loaded without a connection.";
    shown = lastStates.get(view) ?? { cluster, node, samples: [], detail: { unavailable } };
    byId("filter").value = shown.pods?.filter ?? "";
  }
  drawState(shown = { ...shown, failure });
}

const pageURL = (relative) => new URL(relative, location.origin + location.pathname);
const wordsOf = (id) => byId(id).value.trim().split(/\s+/).slice(0, 8).join(" "); // the node takes no more

// errorOf returns the reason of a response that has failed: the node's text, or the API's Status. A proxy's page is no answer.
async function errorOf(response) {
  const type = response.headers.get("Content-Type") ?? "";
  let reason;
  if (type.startsWith("application/json")) reason = (await response.json()).message;
  else if (type.startsWith("text/plain")) reason = (await response.text()).trim();
  return Object.assign(new Error(reason || `status ${response.status}`), { code: response.status, isAnswer: Boolean(reason) });
}

async function fetchState(signal) {
  const selection = { view, filter: wordsOf("filter"), ...hooks.parameters() }, url = pageURL("state.json");
  url.search = new URLSearchParams(Object.entries({ ...selection, nodes: wordsOf("node-filter") }).filter(([, value]) => value));
  const response = await hooks.fetchState(url, { signal });
  if (!response || response.status === 429) return undefined; // too many queries: the next round gets its turn
  if (!response.ok) throw await errorOf(response);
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
  const state = await fetchState(own.signal).catch((error) => { failure = own.signal.aborted ? new Error("timeout") : error; });
  clearTimeout(deadline);
  if (own !== request) return;
  if (!document.hidden) schedulePoll(pollInterval);
  if (state) {
    keepLastState(view, state);
    drawState(shown = state);
  } else if (failure) {
    drawFailure(failure);
  }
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
  const place = placeOfEntry()?.view === view ? placeOfEntry() : undefined;
  arrive = () => {
    if (view) document.querySelector("#subject h2").focus({ preventScroll: true });
    if (place) restorePlace(place);
    else if (location.hash) byId(location.hash.slice(1))?.scrollIntoView();
  };
  byId("filter").value = place?.filter ?? "";
  if (place) byId("node-filter").value = place.nodeFilter;
  for (const id of Object.keys(sections)) byId(id).hidden = true;
  hooks.drawn();
  scrollTo(0, 0);
  if (shown?.failure) drawFailure(shown.failure); // the next request may take long to fail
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
// The browser's reload gives no notice, so each change of the place is saved. Until a view is drawn, the entry keeps what it has.
const notePlace = () => arrive || viewInAddress() !== view || savePlace(view);
for (const type of ["scrollend", "input", "click"]) document.addEventListener(type, notePlace, { capture: type === "scrollend" });
window.navigation?.addEventListener("navigate", notePlace);
new ResizeObserver(([{ target }]) => { // the header grows with its notice, and must not cover what is scrolled to
  document.documentElement.style.scrollPaddingTop = `${target.offsetHeight + 16}px`;
}).observe(document.querySelector("header"));
