// The view of one pod, set or node. Its pods, events and charts are drawn as in the overview.
"use strict";

function drawSubject({ cluster, detail: { pod, set, node, unavailable } }) {
  const name = set?.object?.key ?? (view.slice(view.indexOf("/") + 1) || "Overview");
  const kind = set ? set.object?.kind ?? set.kind : { pod: "Pod", set: "Workload", node: "Node" }[view.split("/")[0]];
  document.title = `${name} · ${cluster}`;
  draw("subject-title",
    element("p.muted", element("a", { href: "#" }, "Overview"), " › ", pod?.set && [viewLink("set", pod.set, pod.set), " › "], kind),
    element("div.heading", element("h2", { tabindex: -1 }, keyWithNamespace(name)),
      pod && stateBadge(pod), set && setBadge(set), node?.state && badge(node.state)),
    messageLine(pod ?? set ?? { message: unavailable }));
}

const factList = (facts) => element("dl", Object.entries(facts).map(([name, value]) => value && fact(name, value)));
const labelList = (labels) => labels && element("div.tags.inset", labels.map((text) => tag(text)));
const formatAmounts = ({ cpu, memory }) => [cpu && `${formatCores(cpu)} cores`, memory && formatBytes(memory)].filter(Boolean).join(", ");

function podFacts(state, pod) {
  return [factList({
    "Node": pod.node ? viewLink("node", pod.node) : "none", "Address": pod.addrs?.join(", "), "Ports": pod.ports?.join(", "),
    "Age": formatAge(state, pod.created), "Ready for": pod.state === "Ready" && formatAge(state, pod.readySince),
    "Restarts": formatCount(pod.restarts), "Requests": formatAmounts(pod.requests), "Limits": formatAmounts(pod.limits),
    "Host address": pod.hostAddrs?.join(", "), "Taken from": pod.taken && viewLink("set", pod.set, pod.set),
    "Expires in": formatTimeLeft(state, pod.expires), "Protected": pod.protected && "from drains and preemption",
    "Claims": pod.claims?.join(", "), "Not enforced": pod.unenforced?.join(", "),
  }), labelList(state.detail.labels)];
}

function setFacts(state, set) {
  const [bar, words] = setProgress(state, set), count = (n) => bar && formatCount(n ?? 0);
  return [factList({
    "Wanted": count(set.replicas), "Ready": count(set.ready), "Available": count(set.available), "Up to date": count(set.updated),
    "Taken": set.taken > 0 && count(set.taken), "Revision": set.revision, "Age": formatAge(state, set.started), "Ignored fields": set.unread?.join(", "),
  }), element("div.inset", bar, element("p.detail", words.join(" · ")))];
}

function drawFacts(state) {
  const { pod, set, node } = state.detail;
  draw("facts", node ? nodeCard(state, node) : element("div.panel", pod ? podFacts(state, pod) : setFacts(state, set)));
}

function containerRow(state, container) {
  const { name, role, image, exit, restarts } = container;
  return row(name,
    element("td.name", name, " ", role && role !== "main" && tag(role), image && element("p.address", image), messageLine(container),
      exit && element(exit.code ? "p.message" : "p.detail", `Ended ${formatAge(state, exit.time)} ago with code ${exit.code}`,
        exit.reason && ` (${exit.reason})`, exit.message && `: ${exit.message}`),
      exit?.output && element("p.address", exit.output)),
    element("td", stateBadge(container)), element("td.number", formatCount(restarts)));
}

// logAdvice is for the page without a login, which shows no logs.
function logAdvice({ key }) {
  const [namespace, name] = key.split("/"), code = (text) => element("span.code", text);
  return element("p.note.advice", "This page has no login, so it shows no log. Read it with ", code(`Node.Logs(ctx, "${key}", …)`), " in Go. ",
    "If the cluster has an API server, run ", code(`kubectl logs -n ${namespace} ${name}`), ", or log in at that server's ", code("/ui/"), ".");
}

function drawParts(state) {
  const { pod, set, labels } = state.detail;
  if (pod) {
    draw("parts", heading("Containers"), table([["Container"], ["State"], ["Restarts", "number"]], pod.containers.map((c) => containerRow(state, c))),
      hooks.logAdvice(pod));
  } else if (set) {
    const columns = [["Revision"], ["Template"], ["Pods"], ["Age", "wide"], [""]];
    draw("parts", heading("Revisions"), table(columns, set.revisions.map((revision, i) => row(revision.hash,
      element("td", revision.number), element("td.address", revision.hash),
      element("td", revision.active ? `${formatCount(revision.ready)}/${formatCount(revision.active)} ready` : muted("–")),
      element("td.wide.muted", formatAge(state, revision.created)),
      element("td.number", i === 0 ? tag("current", "busy") : hooks.revisionAction(revision))))));
  } else {
    draw("parts", heading("Labels"), labelList(labels));
  }
}
