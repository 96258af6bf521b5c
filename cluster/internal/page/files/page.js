// Polls state.json and draws it. Whatever comes from the cluster becomes a text node or an attribute's value, never HTML.
"use strict";

const pollInterval = 1000; // ms
const requestTimeout = 10000;
const typingPause = 200;

// The look of each state: its tone and its sign, so that colour is never the only difference.
const looks = {
  Ready: ["good", "●"], Up: ["good", "●"], alive: ["good", "●"], Complete: ["good", "✓"], Succeeded: ["quiet", "✓"],
  Served: ["good", "●"], Unserved: ["warn", "!"], Starting: ["busy", "◐"], Progressing: ["busy", "◐"],
  Pending: ["warn", "○"], NotReady: ["warn", "!"], suspect: ["warn", "!"], Paused: ["quiet", "‖"],
  Stopping: ["quiet", "–"], Away: ["quiet", "–"],
  Failed: ["bad", "✕"], JobFailed: ["bad", "✕"], Stalled: ["bad", "!"], Invalid: ["bad", "✕"],
  Down: ["bad", "!"], Lost: ["bad", "✕"], failed: ["bad", "✕"],
};
const lookOf = (state) => Object.hasOwn(looks, state) ? looks[state] : ["quiet", "○"];
const podStates = ["Ready", "Starting", "NotReady", "Pending", "Stopping", "Failed", "Succeeded"];

// Elements

// element describes an element: "td.name", perhaps its attributes, and its children. Children that are false or empty are dropped.
function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const attributes = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  return { tag, attributes: classes.length ? { ...attributes, class: classes.join(" ") } : attributes, children };
}

// patchChildren changes only what differs, which keeps scroll positions, the focus and selected text.
function patchChildren(parent, children) {
  const wanted = children.flat(Infinity).filter((child) => child || child === 0);
  wanted.forEach((child, i) => {
    let node = parent.childNodes[i];
    if (node?.nodeName.toLowerCase() !== (child.tag ?? "#text")) {
      const fresh = child.tag ? document.createElement(child.tag) : document.createTextNode("");
      node ? node.replaceWith(fresh) : parent.append(fresh);
      node = fresh;
    }
    if (child.tag) {
      patchAttributes(node, child.attributes);
      patchChildren(node, child.children);
    } else if (node.data !== String(child)) {
      node.data = child;
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// The attribute "share" is a width from 0 to 1, drawn as at least 1 % unless it is 0. The Content-Security-Policy allows styles only
// through the object model.
function patchAttributes(node, { share, ...attributes }) {
  for (const name of node.getAttributeNames()) {
    if (name !== "style" && attributes[name] === undefined) node.removeAttribute(name);
  }
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
  }
  const width = share === undefined ? "" : `${+(share > 0 ? Math.min(Math.max(100 * share, 1), 100) : 0).toFixed(2)}%`;
  if (node.style.width !== width) node.style.width = width;
}

const draw = (id, ...children) => patchChildren(document.getElementById(id), children);

// Formats

const formatCount = (n) => n.toLocaleString("en-US");
const countOf = (n, noun, nouns = `${noun}s`) => `${formatCount(n)} ${n === 1 ? noun : nouns}`;
const formatDecimal = (n) => n.toLocaleString("en-US", { maximumFractionDigits: n < 10 ? 2 : n < 100 ? 1 : 0 });
const formatClock = (time) => new Date(time).toLocaleTimeString("en-GB");
const spellState = (state) => state.replace(/(?<=[a-z])[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);

// formatBytes gives all amounts in the unit of the last.
function formatBytes(...amounts) {
  const power = Math.min(Math.floor(Math.log2(Math.max(amounts.at(-1), 1)) / 10), 5);
  return `${amounts.map((n) => formatDecimal(n / 1024 ** power)).join(" / ")} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

function formatResource({ name, requested, offered }) {
  if (/^(memory|ephemeral-storage|hugepages-.*)$/.test(name)) return formatBytes(requested, offered);
  return [requested, offered].map((n) => formatDecimal(name === "cpu" ? n / 1000 : n)).join(" / ");
}

// formatAge goes by the node's clock, not the viewer's.
function formatAge(state, time) {
  if (!time) return "";
  const seconds = Math.max((new Date(state.time) - new Date(time)) / 1000, 0);
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

const formatStates = (states, order) =>
  order.filter((s) => states?.[s]).map((s) => `${formatCount(states[s])} ${spellState(s).toLowerCase()}`).join(" · ");

// Pieces

function badge(state, text = spellState(state)) {
  const [tone, sign] = lookOf(state);
  return element(`span.badge.${tone}`, element("span.sign", { "aria-hidden": true }, sign), text);
}

const tag = (text, tone = "quiet") => element(`span.tag.${tone}`, text);
const meter = (...parts) => element("div.meter", { "aria-hidden": true },
  parts.map(([tone, share]) => element(`span.${tone}`, { share })));
const heading = (title, ...rest) => element("div.heading", element("h2", title), rest);
const muted = (...text) => element("span.muted", ...text);
const tileClass = (state) => `tile.${podStates.includes(state) ? state : "Pending"}`;

// filterButton shows the pods that match a filter.
const filterButton = (filter, ...text) => element("button.link", { "data-filter": filter, title: "Show its pods" }, ...text);

// keyWithNamespace plays down all but the last element of a key.
function keyWithNamespace(key) {
  const cut = key.lastIndexOf("/") + 1;
  return [muted(key.slice(0, cut)), key.slice(cut)];
}

const troubleFirst = (items, inTrouble) => [...items.filter(inTrouble), ...items.filter((x) => !inTrouble(x))];

function table(columns, rows) {
  return element("div.scroll", { tabindex: 0 }, element("table",
    element("thead", element("tr", columns.map(([title, kind]) => element(kind ? `th.${kind}` : "th", { scope: "col" }, title)))),
    element("tbody", rows)));
}

// listBody draws a list, or says why there is none, and says what the node has left out.
function listBody(list, noun, drawItems, hint = "Those in trouble are kept.") {
  if (list.unavailable) return element("p.empty", list.unavailable);
  if (!list.items.length) return element("p.empty", list.filter ? `No ${noun} matches.` : `No ${noun}s.`);
  return [drawItems(list.items), list.omitted > 0 && element("p.note", `${countOf(list.omitted, `more ${noun}`)} not shown. ${hint}`)];
}

// Sections

function drawHeader(state) {
  document.title = `${state.node} · ${state.cluster}`;
  draw("identity", element("h1", muted(state.cluster, " / "), state.node), badge(state.ready ? "Ready" : "NotReady"));
}

function drawSummary({ nodes, pods, sets, services, store, leader, node }) {
  const card = (title, figure, unit, ...rest) =>
    element("div.panel.card", element("h2", title), element("p.figure", figure, " ", muted(unit)), rest);
  // The first of the states is the good one. What has succeeded is named, but is not expected to be in that state.
  const share = (title, list, states) => {
    const counts = states.map((s) => s === "Succeeded" ? 0 : list.states?.[s] ?? 0), total = counts.reduce((a, b) => a + b);
    if (list.unavailable) return card(title, "–", "unknown");
    const others = element("p.muted", formatStates(list.states ?? {}, states.slice(1)));
    if (!total) return card(title, formatCount(list.total), "", others);
    return card(title, formatCount(counts[0]), `of ${formatCount(total)} ${states[0].toLowerCase()}`,
      meter(...states.map((s, i) => [lookOf(s)[0], counts[i] / total])), others);
  };
  const leaderLine = (role, name) => element("p.leader", muted(role), element("b", name || "none"), name === node && tag("this node"));
  draw("summary",
    share("Nodes", nodes, ["Up", "Starting", "Away", "Down", "Lost"]),
    share("Pods", pods, podStates),
    share("Sets", sets, ["Complete", "Progressing", "Paused", "Stalled", "JobFailed", "Invalid"]),
    share("Services", services, ["Served", "Unserved"]),
    element("div.panel.card", element("h2", "Leaders"),
      store ? [leaderLine("Controllers", leader), leaderLine("Store", store.leader)] : element("p.muted", "This node has no store.")));
}

function nodeCard(state, node) {
  const { pods, resources } = node;
  const troubles = [...node.conditions ?? [], ...node.warnings ?? []];
  const tone = node.state === "Up" && troubles.length ? "warn" : lookOf(node.state ?? node.gossip)[0];
  return element(`article.panel.node.edge-${tone}`, { "data-node": node.name },
    element("div.title", element("h3", filterButton(`node=${node.name}`, node.name)), node.name === state.node && muted("this node"),
      node.state ? badge(node.state, `${node.state} ${formatAge(state, node.since)}`) : badge(node.gossip ?? "", node.gossip ?? "not joined")),
    element("p.address", [node.addr, node.zone].filter(Boolean).join(" · ")),
    element("div.tags",
      node.name === state.leader && tag("controllers", "busy"),
      node.worker && tag("worker", "quiet"),
      node.store && tag(`store ${node.store}`, node.store === "leader" ? "busy" : "quiet"),
      node.state && node.gossip && tag(`gossip ${node.gossip}`, node.gossip === "alive" ? "quiet" : lookOf(node.gossip)[0]),
      node.draining ? tag("draining", "warn") : node.cordoned && tag("cordoned", "warn"),
      node.braked && tag("braked", "bad"),
      troubles.map((text) => tag(text, "warn")), node.taints?.map((text) => tag(text))),
    node.runsPods && element("div.resources", resources.items.map((r) => [
      muted(r.name), meter([r.requested > 0.9 * r.offered ? "warn" : "busy", r.requested / r.offered]),
      element("span.number", formatResource(r))])),
    resources.omitted > 0 && element("p.muted", `${countOf(resources.omitted, "more resource")} not shown`),
    element("div.tiles",
      pods.items.map((pod) => {
        const label = `${pod.key}: ${spellState(pod.state)}`;
        return element(`button.${tileClass(pod.state)}`, { title: label, "aria-label": label, "data-filter": pod.key, tabindex: -1 });
      }),
      pods.omitted > 0 && muted({ title: formatStates(pods.states, podStates) }, `+${formatCount(pods.omitted)}`),
      !pods.total && node.state && muted(node.runsPods ? "No pods" : "Takes no pods")),
    node.message && element("p.message", node.message));
}

function drawNodes(state) {
  const legend = podStates.map((s) => filterButton(`state=${s}`, element(`span.${tileClass(s)}`), spellState(s)));
  const inTrouble = (node) => (node.state ?? "Up") !== "Up" || (node.gossip ?? "alive") !== "alive" || node.cordoned || node.draining ||
    node.conditions || node.warnings;
  draw("nodes", heading("Nodes", muted(`${formatCount(state.nodes.total)} · network mode ${state.network}`), element("div.legend", legend)),
    listBody(state.nodes, "node", (nodes) =>
      element(nodes.length > 12 ? "div.grid.scroll" : "div.grid", troubleFirst(nodes, inTrouble).map((node) => nodeCard(state, node)))));
}

// setProgress returns a bar and its words.
function setProgress(state, set) {
  const { replicas, active, updated, ready, available, succeeded = 0, failed = 0, pending = 0 } = set;
  const counts = (...pairs) => pairs.filter(([n]) => n > 0).map(([n, word]) => `${formatCount(n)} ${word}`);
  if (set.kind === "HorizontalPodAutoscaler") return [false, []];
  if (set.kind === "CronJob") {
    return [false, [...counts([active, "running"]), set.scheduled ? `last run ${formatAge(state, set.scheduled)} ago` : "has not run"]];
  }
  if (set.kind === "Job") {
    const goal = Math.max(replicas, succeeded + active, 1);
    return [meter(["good", succeeded / goal], ["busy", (active - pending) / goal]),
      [`${formatCount(succeeded)}/${formatCount(goal)} done`, ...counts([active - pending, "running"], [pending, "pending"], [failed, "failed"])]];
  }
  const whole = Math.max(replicas, active, 1), words = [`${formatCount(ready)}/${formatCount(replicas)} ready`, ...counts([pending, "pending"])];
  if (updated < active) {
    return [meter(["busy", updated / whole], ["old", (active - updated) / whole]), [...words, `${formatCount(updated)} updated`]];
  }
  return [meter(["good", available / whole], ["busy", (ready - available) / whole], ["old", (active - ready) / whole]),
    available < ready ? [...words, `${formatCount(available)} available`] : words];
}

function setBadge({ kind, state, trouble }) {
  if (trouble && (state === "Progressing" || state === "Complete")) return badge("NotReady", "In trouble");
  return kind === "CronJob" && state === "Complete" ? badge("Complete", "Scheduled") : badge(state);
}

function drawSets(state) {
  draw("sets", heading("Sets", muted(formatCount(state.sets.total))), listBody(state.sets, "set", (sets) =>
    table([["Set"], ["Rollout"], ["State"]], sets.map((set) => {
      const [bar, words] = setProgress(state, set);
      return element("tr",
        element("td.name", filterButton(/\s/.test(set.name) ? set.name : `set=${set.name}`, keyWithNamespace(set.name)),
          element("p.detail", set.kind, set.revision > 1 && ` · revision ${set.revision}`)),
        element("td.progress", bar, element("p.detail", words.join(" · ")), set.message && element("p.message", set.message),
          set.unread && element("p.detail", `Not read: ${set.unread.join(", ")}`)),
        element("td", setBadge(set)));
    }))));
}

function drawPods(state) {
  const { pods } = state;
  const measured = pods.items.some((pod) => pod.usage);
  draw("pod-count", pods.filter ? `${formatCount(pods.items.length + pods.omitted)} of ${formatCount(pods.total)}` : formatCount(pods.total));
  draw("pod-list", listBody(pods, "pod", (items) =>
    table([["Pod"], ["State"], ["Node"], ["Address", "wide"], ...measured ? [["Cores", "number.wide"], ["Memory", "number.wide"]] : [],
      ["Restarts", "number.wide"], ["Age", "number.wide"]], items.map((pod) =>
      element("tr",
        element("td.name", keyWithNamespace(pod.key), pod.message && element("p.message", pod.message),
          pod.unenforced && element("p.detail", `Not enforced: ${pod.unenforced.join(", ")}`)),
        element("td", badge(pod.state), pod.restarts > 0 && element("p.detail.narrow", countOf(pod.restarts, "restart"))),
        element("td", pod.node ?? muted("–")),
        element("td.address.wide", pod.addrs?.map((addr) => element("p", addr))),
        measured && element("td.cpu.number.wide", pod.usage?.cpu === undefined ? muted("–") : formatDecimal(pod.usage.cpu / 1000)),
        measured && element("td.memory.number.wide", pod.usage ? formatBytes(pod.usage.memory) : muted("–")),
        element("td.number.wide", pod.restarts ? element("b", formatCount(pod.restarts)) : muted(0)),
        element("td.number.wide.muted", formatAge(state, pod.created))))), "Those in trouble come first; the filter searches all."));
}

function drawServices({ services }) {
  const endpoints = ({ endpoints: e, externalName }) => !e ? muted(externalName ? "–" : "not tracked here") :
    [badge(e.ready ? "Ready" : "NotReady", `${formatCount(e.ready)}/${formatCount(e.total)} ready`),
      element("p.address", { title: e.addrs?.join("\n") }, e.addrs?.join(", "))];
  draw("services", heading("Services", muted(formatCount(services.total))), listBody(services, "service", (items) =>
    table([["Service"], ["Address"], ["Endpoints"]], troubleFirst(items, (s) => s.problem || s.endpoints?.ready === 0).map((s) => element("tr",
      element("td.name", keyWithNamespace(s.key), element("p.detail", s.headless ? "Headless" : s.type),
        s.problem && element("p.message", s.problem)),
      element("td", (s.addrs ?? [s.externalName]).map((addr) => element("p.code", addr)), element("p.detail", s.ports?.join(", "))),
      element("td.endpoints", endpoints(s)))))));
}

function reachCell(cell, from, to) {
  const words = { all: "every port", none: "denied", some: cell.ports?.join(", ") }[cell.allows] ?? "not up to policies";
  const content = { all: "✓ all", none: "✕", some: cell.ports?.map((port) => element("p", port.replace(/\/TCP$/, ""))) }[cell.allows] ?? "·";
  const label = `${from.names.join(", ")} → ${to.names.join(", ")}: ${words}`;
  return element(`td.allows-${cell.allows || "nothing"}`, { title: label, "aria-label": words }, content);
}

function reachTable({ groups, cells }) {
  const letter = (i) => element("span.letter", String.fromCharCode(65 + i));
  const shortName = ({ names, pods }) => names[0].replace(pods ? /.*\// : / addresses$/, "") + (names.length > 1 ? " …" : "");
  return element("div.scroll", { tabindex: 0 }, element("table.matrix",
    element("thead", element("tr", element("th", "From ↓ to →"),
      groups.map((g, i) => element("th", { scope: "col", title: g.names.join(", ") }, letter(i), element("p", shortName(g)))))),
    element("tbody", groups.map((from, i) => element("tr",
      element("th", { scope: "row", title: from.names.join("\n") }, element("div", letter(i),
        element("span.names", from.names.join(", "), " ", from.pods > 0 && element("span.detail", countOf(from.pods, "pod"))))),
      cells[i].map((cell, k) => reachCell(cell, from, groups[k])))))));
}

function drawReach({ reach }) {
  const enforcement = {
    kernel: ["Ready", "Enforced in the kernel"], userspace: ["Starting", "Checked in user space"], no: ["NotReady", "Not enforced"],
  };
  draw("reach",
    heading("Who may reach whom", reach.enforced && [muted(countOf(reach.policies, "policy", "policies")), badge(...enforcement[reach.enforced])]),
    reach.unavailable ? element("p.empty", reach.unavailable) : reachTable(reach),
    reach.warnings && element("p.note.message", reach.warnings),
    reach.enforcement && element("p.note", reach.omitted > 0 && `${countOf(reach.omitted, "more group")} not shown. `,
      reach.outdated && `As of ${formatClock(reach.outdated)}. `, reach.groups && "Ports are TCP unless named. ", reach.enforcement));
}

function drawEvents({ events }) {
  draw("events", heading("Events", muted("as this node saw them")), listBody(events, "event", (items) =>
    element("ol.scroll", { tabindex: 0 }, items.map((e) => element("li",
      element("time.detail", { datetime: e.time }, formatClock(e.time)),
      element("div", element(e.warning ? "b.warning" : "b", e.warning && "! ", spellState(e.reason)), " ", e.object, " ", muted(e.message))))),
  "The newest are kept."));
}

function drawStore({ store }) {
  if (!store) return draw("store", heading("Store"), element("p.empty", "This node has no store."));
  const fact = (name, value) => element("div", element("dt", name), element("dd", value));
  draw("store", heading("Store", muted(countOf(store.voters, "voter")), store.diskFull && badge("Failed", "Disk full")),
    element("dl", fact("Leader", store.leader || "none"), fact("Term", formatCount(store.term)),
      fact("Revision", formatCount(store.revision)), fact("Keys", formatCount(store.keys)), fact("Leases", formatCount(store.leases)),
      fact("Size", [formatBytes(store.size), store.quota > 0 && muted(` of ${formatBytes(store.quota)}`)])),
    listBody(store.peers, "peer", (peers) => table([["Peer"], ["Address"], ["Role"]], peers.map((p) => element("tr",
      element("td.name", p.name), element("td.address", p.addr), element("td", tag(p.role, p.role === "leader" ? "busy" : "quiet"))))),
    "Voters are kept."));
}

// Polling

const filterInput = document.getElementById("filter");
let shown; // the last state
let timer, request;

const sections = [drawHeader, drawSummary, drawNodes, drawSets, drawReach, drawPods, drawEvents, drawServices, drawStore];

function drawConnection(failure) {
  document.body.classList.toggle("lost", Boolean(failure));
  draw("connection", failure ? badge("Lost", "Disconnected") : badge("Ready", shown.refresh < 2 ? "Live" : `Live, every ${Math.round(shown.refresh)} s`));
  if (failure) {
    const since = shown ? ` This is the state of ${formatClock(shown.time)}.` : "";
    draw("notice", element("p.bad", `No answer from ${shown?.node ?? "the node"} (${failure}). Trying again.${since}`));
  } else {
    const doubt = shown.caughtUp ? "" : " What it shows may be out of date.";
    draw("notice", !shown.ready && element("p.warn", `${shown.node} is not ready: ${shown.waiting}.${doubt}`));
  }
}

async function fetchState(signal) {
  const filter = filterInput.value.trim().split(/\s+/).slice(0, 8).join(" "); // the node takes no more
  const url = new URL(filter ? `state.json?${new URLSearchParams({ filter })}` : "state.json", location.origin + location.pathname);
  const response = await fetch(url, { signal });
  if (response.status === 429) return shown; // too many filters: the next round gets its turn
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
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
  if (state) {
    shown = state;
    for (const section of sections) section(state);
  }
  if (state || failure) drawConnection(failure);
}

function schedulePoll(delay) {
  clearTimeout(timer);
  timer = setTimeout(poll, delay);
}

filterInput.addEventListener("input", () => schedulePoll(typingPause));
document.addEventListener("visibilitychange", () => document.hidden || poll());
document.addEventListener("click", ({ target }) => {
  const button = target.closest("[data-filter]");
  if (!button) return;
  filterInput.value = button.dataset.filter;
  document.getElementById("pods").scrollIntoView({ block: "nearest" });
  poll();
});
poll();
