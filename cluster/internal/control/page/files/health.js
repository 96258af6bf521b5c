// Whether the cluster is healthy, in one line. It follows from the counts of the lists, which no filter changes.
"use strict";

// findings returns a link for each of the states that some items of a section are in.
function findings(section, noun, counts, states) {
  return states.filter((s) => counts?.[s] > 0).map((s) =>
    element("a.link", { href: `#${section}` }, `${countOf(counts[s], noun)} ${spellState(s).toLowerCase().replace(/^job /, "")}`));
}

function findTroubles({ node, ready, nodes, pods, sets, services, routes, volumes, store }) {
  const { Up = 0, Unknown = 0 } = nodes.troubled ?? {};
  return [
    store?.diskFull && element("a.link", { href: "#store" }, "the store's disk is full"),
    findings("store", "voter", { Unhealthy: store?.voters - store?.healthyVoters }, ["Unhealthy"]),
    findings("nodes", "node", { ...nodes.states, InTrouble: Up + Unknown }, ["Down", "Lost", "InTrouble"]),
    !ready && `${node} not ready`,
    findings("pods", "pod", pods.states, ["Failed", "NotReady", "Pending"]),
    findings("sets", "workload", countShownStates(sets), ["InTrouble", "Stalled", "JobFailed", "Invalid"]),
    findings("services", "service", services.states, ["Unserved"]),
    findings("routes", "route", { Unserved: routes.items.filter((r) => r.state !== "Served").length }, ["Unserved"]),
    findings("volumes", "claim", volumes.states, ["Unbound"]),
  ].flat().filter(Boolean);
}

// judgeHealth returns a look, a verdict and its reasons.
function judgeHealth(state) {
  const { node, nodes, pods, sets } = state, lists = [nodes, pods, sets, state.services, state.routes, state.volumes];
  if (state.failure) return ["Unknown", "Health unknown", [describeFailure(state.failure, node)]];
  if (state.noQuorum) return ["Failed", "No quorum", [`Nothing can be changed through ${node}. Below is what it last knew.`]];
  if (!state.caughtUp) return ["Unknown", "Health unknown", [`${node} is not up to date with the cluster.`]];

  const troubles = findTroubles(state);
  if (troubles.length) return ["InTrouble", "Needs attention", troubles];

  const changes = [findings("nodes", "node", nodes.states, ["Starting", "Away"]), findings("pods", "pod", pods.states, ["Starting"]),
    findings("sets", "workload", sets.states, ["Progressing"])].flat();
  if (changes.length) return ["Progressing", "Changes in progress", changes];

  const isWhole = !state.restricted && !hooks.parameters().namespace && !lists.some((list) => list.unavailable);
  if (!isWhole) return ["Unknown", "No trouble seen", ["This page shows only a part of the cluster."]];
  return ["Complete", "The cluster is healthy", ["No node, pod, workload, service, route or claim is in trouble."]];
}

function drawHealth(state) {
  const [look, verdict, reasons] = judgeHealth(state), [tone, sign] = lookOf(look);
  draw("health", element(`div.verdict.${tone}`, element("h2", element("span", { "aria-hidden": true }, sign), " ", verdict),
    element("p", reasons.map((reason, i) => [i > 0 && " · ", reason]))));
}
