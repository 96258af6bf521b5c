// The sections of the overview. Each draws a part of state.json.
"use strict";

// Nothing is green in a state that may be out of date.
const isStale = (state) => Boolean(state.failure) || !state.caughtUp;

// The badge is never green, which would be taken for the health of the cluster.
function drawHeader({ cluster, node, ready, failure }) {
  document.title = `${node} · ${cluster}`;
  draw("identity", element("h1", muted(cluster, " / "), node),
    !failure && (ready ? tag("Node: Ready") : badge("NotReady", "Node: Not ready")));
}

function drawSummary(state) {
  const { nodes, pods, sets, services, store, leader, node, restricted } = state;
  const card = (title, figure, unit, ...rest) =>
    element("div.panel.card", element("h2", title), element("p.figure", figure, " ", muted(unit)), rest);
  // The first of the states is the good one. What has succeeded is named, but is not expected to be in that state.
  const share = (title, list, states) => {
    const counts = states.map((s) => s === "Succeeded" || s === "Saved" ? 0 : list.states?.[s] ?? 0), total = counts.reduce((a, b) => a + b);
    if (list.forbidden) return false;
    if (list.unavailable) return card(title, "–", "unknown");
    const others = element("p.muted", formatStates(list.states ?? {}, states.slice(1)));
    if (!total) return card(title, formatCount(list.total), "", others);
    const unit = `of ${formatCount(total)} ${states[0].toLowerCase()}`;
    if (isStale(state)) return card(title, "–", "unknown", counts[0] > 0 && element("p.muted", `Last known: ${formatCount(counts[0])} ${unit}`), others);
    return card(title, formatCount(counts[0]), unit,
      meter(...states.map((s, i) => [lookOf(s)[0], counts[i] / total])), others);
  };
  const leaderLine = (role, name, task) => element("p.leader", muted(role), element("b", name || (state.caughtUp ? "none" : "unknown")),
    name === node && tag("this node"), element("span.detail", task));
  draw("summary",
    share("Nodes", nodes, ["Up", "Starting", "Away", "Down", "Lost", "Unreachable", "Unknown"]),
    share("Pods", pods, podStates),
    share("Workloads", { ...sets, states: countShownStates(sets) },
      ["Complete", "Progressing", "InTrouble", "Paused", "Stalled", "JobFailed", "Invalid"]),
    share("Services", services, ["Served", "Unserved"]),
    !restricted && element("div.panel.card", element("h2", "Leaders"),
      store ? [leaderLine("Store", store.leader, "orders all writes"), leaderLine("Controllers", leader, "place and replace pods")] :
        element("p.muted", "This node has no store.")));
}

function nodeCard(state, node) {
  const { pods, resources } = node;
  const troubles = [...node.conditions ?? [], ...node.warnings ?? []];
  const look = node.state === "Up" && (troubles.length || (node.gossip ?? "alive") !== "alive") ? "InTrouble" : node.state;
  const [tone] = lookOf(look ?? node.gossip);
  return element(`article.panel.node.edge-${tone}`, { "data-node": node.name },
    element("div.title", element("h3", viewLink("node", node.name)), node.name === state.node && muted("this node"),
      node.state ? badge(look, `${node.state} ${formatAge(state, node.since)}`) : badge(node.gossip ?? "", node.gossip ?? "not joined")),
    element("p.address", [node.addr, node.zone].filter(Boolean).join(" · ")),
    element("div.tags",
      node.name === state.leader && tag("controllers", "busy"),
      node.worker && tag("worker", "quiet"),
      node.store && tag(`store ${node.store}`, node.store === "leader" ? "busy" : "quiet"),
      node.state && node.gossip && tag(`gossip ${node.gossip}`, node.gossip === "alive" ? "quiet" : lookOf(node.gossip)[0]),
      node.draining ? tag("draining", "warn") : node.cordoned && tag("cordoned", "warn"),
      node.braked && tag("eviction delayed", "bad"),
      troubles.map((text) => tag(text, "warn")), node.taints?.map((text) => tag(text))),
    node.runsPods && element("div.resources", resources.items.map((r) => [
      muted(r.name), meter([r.requested > 0.9 * r.offered ? "warn" : "busy", r.requested / r.offered]),
      element("span.number", formatResource(r))])),
    resources.omitted > 0 && element("p.muted", `${countOf(resources.omitted, "more resource")} not shown`),
    element("div.tiles",
      pods.items.map((pod) => {
        const label = `${pod.key}: ${spellState(pod.state)}`;
        return element(`a.${tileClass(pod.state)}`, { title: label, "aria-label": label, href: viewAddress("pod", pod.key), tabindex: -1 });
      }),
      pods.omitted > 0 && muted({ title: formatStates(pods.states, podStates) }, `+${formatCount(pods.omitted)}`),
      !pods.total && !pods.forbidden && node.state && muted(node.runsPods ? "No pods" : "Does not run pods")),
    node.message && element("p.message", node.message));
}

const formatMatches = (list) => (list.filter ? `${formatCount(list.items.length + list.omitted)} of ` : "") + formatCount(list.total);

function drawNodes(state) {
  const legend = podStates.map((s) => filterButton(`state=${s}`, element(`span.${tileClass(s)}`), spellState(s)));
  const inTrouble = (node) => (node.state ?? "Up") !== "Up" || (node.gossip ?? "alive") !== "alive" || node.cordoned || node.draining ||
    node.conditions || node.warnings;
  draw("node-count", `${formatMatches(state.nodes)} · network mode ${state.network}`);
  draw("legend", legend);
  byId("node-filter").hidden = state.nodes.total <= 12 && !state.nodes.filter;
  draw("node-list",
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
  const whole = Math.max(replicas, active, 1);
  const words = [`${formatCount(ready)}/${formatCount(replicas)} ready`, ...counts([set.taken, "taken"], [pending, "pending"])];
  if (updated < active) {
    return [meter(["busy", updated / whole], ["old", (active - updated) / whole]), [...words, `${formatCount(updated)} updated`]];
  }
  return [meter(["good", available / whole], ["busy", (ready - available) / whole], ["old", (active - ready) / whole]),
    available < ready ? [...words, `${formatCount(available)} available`] : words];
}

// A set in one of these states is shown as "In trouble" if its pods are, both in the list and in the summary.
const hopefulStates = ["Progressing", "Complete"];

function countShownStates({ states, troubled }) {
  const counts = { ...states, InTrouble: 0 };
  for (const state of hopefulStates.filter((s) => troubled?.[s])) {
    counts[state] -= troubled[state];
    counts.InTrouble += troubled[state];
  }
  return counts;
}

function setBadge({ kind, state, trouble }) {
  if (trouble && hopefulStates.includes(state)) return badge("InTrouble");
  return kind === "CronJob" && state === "Complete" ? badge("Complete", "Scheduled") : badge(state);
}

function drawSets(state) {
  draw("sets", heading("Workloads", muted(formatCount(state.sets.total))), listBody(state.sets, "workload", (sets) =>
    table([["Workload"], ["Rollout"], ["State"]], sets.map((set) => {
      const [bar, words] = setProgress(state, set);
      return row(set.name,
        element("td.name", viewLink("set", set.name, keyWithNamespace(set.object?.key ?? set.name)),
          element("p.detail", set.object?.kind ?? set.kind, set.revision > 1 && ` · revision ${set.revision}`)),
        element("td.progress", bar, element("p.detail", words.join(" · ")), messageLine(set),
          set.unread && element("p.detail", `Ignored fields: ${set.unread.join(", ")}`)),
        element("td", setBadge(set)));
    }))));
}

function podTerms(state, { taken, expires, protected: isProtected }) {
  const words = [taken && "taken", isProtected && "protected", expires && `expires in ${formatTimeLeft(state, expires)}`].filter(Boolean);
  return words.length > 0 && element("p.detail", words.join(" · "));
}

function drawPods(state) {
  const { pods } = state;
  const measured = pods.items.some((pod) => pod.usage);
  draw("pod-count", formatMatches(pods), inNamespace());
  draw("pod-list", listBody(pods, "pod", (items) =>
    table([["Pod"], ["State"], ["Node"], ["Address", "wide"], ...measured ? [["Cores", "number.wide"], ["Memory", "number.wide"]] : [],
      ["Restarts", "number.wide"], ["Age", "number.wide"]], items.map((pod) =>
      row(pod.key,
        element("td.name", viewLink("pod", pod.key), podTerms(state, pod), messageLine(pod),
          pod.unenforced && element("p.detail", `Not enforced: ${pod.unenforced.join(", ")}`)),
        element("td", stateBadge(pod), pod.restarts > 0 && element("p.detail.narrow", countOf(pod.restarts, "restart"))),
        element("td", pod.node ? viewLink("node", pod.node) : muted("–")),
        element("td.address.wide", pod.addrs?.map((addr) => element("p", addr))),
        measured && element("td.cpu.number.wide", pod.usage?.cpu === undefined ? muted("–") : formatDecimal(pod.usage.cpu / 1000)),
        measured && element("td.memory.number.wide", pod.usage ? formatBytes(pod.usage.memory) : muted("–")),
        element("td.number.wide", pod.restarts ? element("b", formatCount(pod.restarts)) : muted(0)),
        element("td.number.wide.muted", formatAge(state, pod.created))))), "Those in trouble come first; the filter searches all."));
}

function drawServices({ services }) {
  const endpoints = ({ endpoints: e, externalName }) => !e ? muted(externalName ? "–" : "not known here") :
    [badge(e.ready ? "Ready" : "NotReady", `${formatCount(e.ready)}/${formatCount(e.total)} ready`),
      e.total > 0 && element("p.address.scroll", { tabindex: 0 },
        e.unready?.map((text) => [element("span.warning", `${text} not ready`), " "]), e.addrs?.map((addr) => [element("span", addr), " "]))];
  draw("services", heading("Services", muted(formatCount(services.total))), listBody(services, "service", (items) =>
    table([["Service"], ["Address"], ["Endpoints"]], troubleFirst(items, (s) => s.problem || s.endpoints?.ready === 0).map((s) => row(s.key,
      element("td.name", keyWithNamespace(s.key), element("p.detail", s.headless ? "Headless" : s.type),
        s.problem && element("p.message", s.problem)),
      element("td", (s.addrs ?? [s.externalName]).map((addr) => element("p.code", addr)), element("p.detail", s.ports?.join(", "))),
      element("td.endpoints", endpoints(s)))))));
}

function reachCell(cell, from, to, denials) {
  const why = cell.deniedBy?.map((i) => `; ${denials[i]}`).join("") ?? "", notes = cell.deniedBy && `[${cell.deniedBy.map((i) => i + 1)}]`;
  const some = `${cell.ports?.join(", ")}${why && `; other ports denied${why}`}`;
  const words = { all: "every port", none: `denied${why}`, some }[cell.allows] ?? "policies do not apply";
  const content = { all: "✓ all", none: "✕", some: cell.ports?.map((port) => element("p", port.replace(/\/TCP$/, ""))) }[cell.allows] ?? "·";
  const label = `${from.names.join(", ")} → ${to.names.join(", ")}: ${words}`;
  return element(`td.allows-${cell.allows || "nothing"}`, { title: label, "aria-label": words, "data-notes": notes }, content);
}

function reachTable({ groups, cells, denials }) {
  const letter = (i) => element("span.letter", String.fromCharCode(65 + i));
  const shortName = ({ names, pods }) => names[0].replace(pods ? /.*\// : / addresses$/, "") + (names.length > 1 ? " …" : "");
  return element("div.scroll", { tabindex: 0 }, element("table.matrix",
    element("thead", element("tr", element("th", "From ↓ to →"),
      groups.map((g, i) => element("th", { scope: "col", title: g.names.join(", ") }, letter(i), element("p", shortName(g)))))),
    element("tbody", groups.map((from, i) => row(from.names[0],
      element("th", { scope: "row" }, element("div", letter(i),
        element("span.names", { tabindex: from.names.length > 1 ? 0 : undefined }, from.names.join(", "), " ", from.pods > 0 && element("span.detail", countOf(from.pods, "pod"))))),
      cells[i].map((cell, k) => reachCell(cell, from, groups[k], denials)))))));
}

function drawReach({ reach }) {
  const enforcement = {
    kernel: ["Ready", "Enforced in the kernel"], userspace: ["Starting", "Checked in user space"], no: ["NotReady", "Not enforced"],
  };
  draw("reach",
    heading("Who may reach whom", reach.enforced && [muted(countOf(reach.policies, "policy", "policies")), badge(...enforcement[reach.enforced])]),
    reach.unavailable ? element("p.empty", reach.unavailable) : reachTable(reach),
    reach.denials && element("div.note.denials.scroll", { tabindex: 0 }, // a phone has no tooltips
      reach.denials.map((text, i) => element("p", { "data-key": text }, `[${i + 1}] Denied on ${text}`))),
    reach.warnings && element("p.note.message", reach.warnings),
    reach.enforcement && element("p.note", reach.omitted > 0 && `${countOf(reach.omitted, "more group")} not shown. `,
      reach.outdated && `As of ${formatClock(reach.outdated)}. `, reach.groups && "Ports are TCP unless named. ", reach.enforcement));
}

function eventObject(object) {
  const [, kind, name] = /^(pod|node) (.+)$/.exec(object) ?? [];
  return kind ? viewLink(kind, name, object) : object;
}

function drawEvents({ events }) {
  draw("events", heading("Events", muted("as this node has seen them since it started")), listBody(events, "event", (items) =>
    element("ol.scroll", { tabindex: 0 }, items.map((e) => element("li", { "data-key": `${e.time} ${e.object}` },
      element("time.detail", { datetime: e.time }, formatClock(e.time)),
      element("div", element(e.warning ? "b.warning" : "b", e.warning && "! ", spellState(e.reason)), " ",
        eventObject(e.object), " ", muted(e.explanation ?? e.message))))),
  "The newest come first."));
}

function drawStore({ store }) {
  if (!store) return draw("store", heading("Store"), element("p.empty", "This node has no store."));
  draw("store", heading("Store", muted(countOf(store.voters, "voter")), store.diskFull && badge("Failed", "Disk full")),
    element("dl", fact("Healthy voters", store.leader ? `${store.healthyVoters} of ${store.voters}` : "unknown"),
      fact("Can survive", countOf(store.failureTolerance, "failure")),
      fact("Leader", store.leader || "none"), fact("Term", formatCount(store.term)),
      fact("Revision", formatCount(store.revision)), fact("Keys", formatCount(store.keys)), fact("Leases", formatCount(store.leases)),
      fact("Size", [formatBytes(store.size), store.quota > 0 && muted(` of ${formatBytes(store.quota)}`)])),
    store.advice && element("p.message.inset", store.advice),
    listBody(store.peers, "peer", (peers) => table([["Peer"], ["Address"], ["Role"]], peers.map((p) => row(p.name,
      element("td.name", p.name), element("td.address", p.addr), element("td", tag(p.role, p.role === "leader" ? "busy" : "quiet"))))),
    "Voters come first."));
}

function drawRoutes({ routes }) {
  draw("routes", heading("Routes", muted(formatCount(routes.total))), listBody(routes, "route", (items) =>
    table([["Route"], ["Hosts and services"], ["Requests/s", "number.wide"], ["State"]],
      troubleFirst(items, (r) => r.state !== "Served" || r.problems).map((r) => row(`${r.kind}/${r.key}`,
        element("td.name", keyWithNamespace(r.key), element("p.detail", r.kind), r.problems?.map((text) => element("p.message", text))),
        element("td", (r.hosts ?? ["*"]).map((host) => element("p.code", host)), r.services && element("p.detail", `→ ${r.services.join(", ")}`)),
        element("td.number.wide", r.traffic ? formatDecimal(r.traffic.requests) : muted("–"),
          r.traffic?.errors > 0 && element("p.message", `${formatDecimal(r.traffic.errors)} errors/s`)),
        element("td", badge(r.state)))))));
}

function drawVolumes({ volumes }) {
  draw("volumes", heading("Volumes", muted(formatCount(volumes.total))), listBody(volumes, "volume", (items) =>
    table([["Claim or volume"], ["Node"], ["Size", "number"], ["State"]],
      troubleFirst(items, (v) => v.state === "Pending" || v.message).map((v) => row(v.claim ?? v.volume,
        element("td.name", keyWithNamespace(v.claim ?? v.volume),
          element("p.detail", [v.claim ? v.volume : "Persistent volume", v.class].filter(Boolean).join(" · ")),
          v.message && element("p.message", v.message)),
        element("td", v.node ? viewLink("node", v.node) : muted("–")),
        element("td.number", v.size ? formatBytes(v.size) : muted("–")), element("td", badge(v.state)))))));
}

function drawImages({ images }) {
  draw("images", heading("Images", muted(`${formatCount(images.total)} in use`)), listBody(images, "image", (items) =>
    table([["Image"], ["Pods", "number"]], troubleFirst(items, (i) => i.ready < i.pods).map((i) => row(i.name,
      element("td.name", keyWithNamespace(i.name)),
      element("td.number", badge(i.ready < i.pods ? "NotReady" : "Ready", `${formatCount(i.ready)}/${formatCount(i.pods)} ready`)))))));
}
