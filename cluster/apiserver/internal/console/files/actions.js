// Scale, restart, roll back, cordon and drain. They make the requests that kubectl would.
"use strict";

const drainPause = 1000; // ms

const setKinds = {
  Deployment: { group: "apps", resource: "deployments", scales: true, revisions: "replicasets" },
  StatefulSet: { group: "apps", resource: "statefulsets", scales: true, revisions: "controllerrevisions" },
  DaemonSet: { group: "apps", resource: "daemonsets", revisions: "controllerrevisions" },
  ReplicaSet: { group: "apps", resource: "replicasets", scales: true },
  ReplicationController: { group: "", resource: "replicationcontrollers", scales: true },
};

// patchObject returns the server's warnings.
async function patchObject(target, body, type = "merge") {
  const response = await callAPI(`${pathOf(target)}?fieldManager=page`, { method: "PATCH", type: `${type}-patch+json`, body });
  return response.headers.get("Warning")?.replaceAll("299 - ", "");
}

async function rollBack(target, revision) {
  const { spec, data } = await readAPI(pathOf(revision)), template = (data?.spec ?? spec).template;
  delete template.$patch;
  delete template.metadata?.labels?.["pod-template-hash"];
  return patchObject(target, [{ op: "replace", path: "/spec/template", value: template }], "json");
}

// An action has a label, a question, a text and a function. What the user may not do is false.
function actionsOfSet({ object, state, replicas, revisions = [] }) {
  const kind = setKinds[object?.kind];
  if (!kind) return {};
  const target = targetOf(kind.group, kind.resource, object.key), scale = { ...target, subresource: "scale" };
  const rolls = kind.revisions && state !== "Paused" && may("patch", target), history = { ...target, resource: kind.revisions, name: undefined };
  return {
    scale: kind.scales && may("patch", scale) && {
      label: "Scale", question: `Scale ${object.key}`, text: `It wants ${countOf(replicas, "pod")} now.`, replicas,
      run: () => patchObject(scale, { spec: { replicas: byId("replicas").valueAsNumber } }),
    },
    restart: rolls && {
      label: "Restart", question: `Restart ${object.key}?`, text: "Its pods are replaced as in an update.",
      run: () => patchObject(target, { spec: { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date() } } } } }),
    },
    ...Object.fromEntries(revisions.slice(1).map(({ number, hash }) => [`revision-${number}`, rolls && may("get", history) && {
      label: "Roll back", question: `Roll ${object.key} back to revision ${number}?`, text: "Its pods are replaced as in an update.",
      run: () => rollBack(target, { ...history, name: `${target.name}-${hash}` }),
    }])),
  };
}

function actionsOfNode({ name, cordoned, draining }) {
  const target = targetOf("", "nodes", name), cordon = (unschedulable) => patchObject(target, { spec: { unschedulable } });
  if (!may("patch", target)) return {};
  return {
    cordon: cordoned || draining ?
      { label: "Uncordon", question: `Uncordon ${name}?`, text: "It gets new pods again.", run: () => cordon(false) } :
      { label: "Cordon", question: `Cordon ${name}?`, text: "It keeps its pods, and gets no new ones.", run: () => cordon(true) },
    drain: may("list", { resource: "pods" }) && may("create", { resource: "pods", subresource: "eviction" }) && {
      label: "Drain", question: `Drain ${name}?`,
      run: (signal) => refuseUnreplaced(name, signal).then(() => cordon(true)).then(() => evictPods(name, signal)),
      text: "It is cordoned, and all pods except those of DaemonSets are evicted within their budgets. Their emptyDir volumes are lost. " +
        "The drain goes on while this dialog is open.",
    },
  };
}

const mustLeave = ({ metadata, status }) => !["Succeeded", "Failed"].includes(status?.phase) &&
  !["Stopped", "Unsaved"].includes(status?.reason) && // it has ended, and stays for its files
  !metadata.ownerReferences?.some((owner) => owner.controller && owner.kind === "DaemonSet");

async function listLeavingPods(node, signal) {
  const path = `api/v1/pods?${new URLSearchParams({ fieldSelector: `spec.nodeName=${node}` })}`;
  return (await readAPI(path, { signal })).items.filter(mustLeave);
}

// A pod that was taken from a pool shows the pool as its controller, but the pool does not bring it back.
// A drain spares such a pod only if it is protected, or keeps its files.
const isReplacer = ({ controller, apiVersion, kind }) => controller && !(apiVersion === "clusterparts.github.io/v1" && kind === "Pool");
const isSpared = ({ status }) =>
  status?.conditions?.some(({ type }) => ["clusterparts.github.io/Protected", "clusterparts.github.io/KeepsFiles"].includes(type));
const isUnreplaced = (pod) => !pod.metadata.deletionTimestamp && !pod.metadata.ownerReferences?.some(isReplacer) && !isSpared(pod);

// refuseUnreplaced follows the orchestrator's drain: such a pod would not come back.
async function refuseUnreplaced(node, signal) {
  const unreplaced = (await listLeavingPods(node, signal)).filter(isUnreplaced).map((pod) => pod.metadata);
  const names = unreplaced.map(({ namespace, name }) => `${namespace}/${name}`).join(", ");
  if (names) throw new Error(`Nothing would replace ${names}. Delete such pods first, or drain in a terminal with -force.`);
}

// evictPods leaves alone those that come later: they tolerate the cordon, and would be evicted for ever.
async function evictPods(node, signal) {
  for (let first; ; await sleep(drainPause)) {
    const present = (await listLeavingPods(node, signal)).map((pod) => pod.metadata);
    first ??= new Set(present.map((pod) => pod.uid));
    const left = present.filter((pod) => first.has(pod.uid)), refusals = [];
    if (!left.length) return;
    for (const { namespace, name, uid } of left.filter((pod) => !pod.deletionTimestamp)) {
      const body = { apiVersion: "policy/v1", kind: "Eviction", metadata: { namespace, name }, deleteOptions: { preconditions: { uid } } };
      await callAPI(pathOf({ resource: "pods", namespace, name, subresource: "eviction" }), { method: "POST", body, signal }).catch((error) => {
        if (error.code === 429) refusals.push(`${namespace}/${name}: ${error.message}`);
        else if (error.code !== 404 && error.code !== 409) throw error; // otherwise it has gone
      });
    }
    draw("outcome", element("p", `Waiting for ${countOf(left.length, "pod")}.`), refusals.slice(0, 5).map((text) => element("p.message", text)));
  }
}

const actionsOf = (detail) => detail?.set ? actionsOfSet(detail.set) : detail?.node ? actionsOfNode(detail.node) : {};
const actionButton = (actions, id) => actions[id] && element("button.button", { "data-action": id }, actions[id].label);

let asked; // the action of the dialog, and how to stop it

function askToConfirm(action) {
  asked?.running.abort();
  asked = { ...action, running: new AbortController() };
  const texts = { "dialog-title": action.question, "dialog-text": action.text, "confirm": action.label, "cancel": "Cancel", "outcome": "" };
  for (const [id, text] of Object.entries(texts)) draw(id, text);
  const isPlain = action.replicas === undefined;
  Object.assign(byId("replicas"), { hidden: isPlain, disabled: isPlain, value: action.replicas ?? "" });
  byId("confirm").hidden = false;
  byId("dialog").showModal();
}

async function runAction({ run, running: { signal } }) {
  byId("confirm").hidden = true;
  draw("cancel", "Close");
  draw("outcome", "Working…");
  const { warnings, error } = await run(signal).then((warnings) => ({ warnings }), (error) => ({ error }));
  if (signal.aborted) return;
  byId("confirm").hidden = !error;
  draw("outcome", element("p.message", error?.message, warnings && `Done, with a warning: ${warnings}`));
  if (!error && !warnings) byId("dialog").close();
  poll();
}

hooks.revisionAction = ({ number }) => actionButton(actionsOf(shown.detail), `revision-${number}`);
hooks.drawn = (state) => {
  const actions = actionsOf(state?.detail);
  draw("actions", ["scale", "restart", "cordon", "drain"].map((id) => actionButton(actions, id)));
  drawLog(state?.detail?.pod);
};

byId("subject").append(byId("actions"));
byId("cancel").addEventListener("click", () => byId("dialog").close());
byId("dialog").addEventListener("close", ({ target }) => target.open || asked.running.abort());
byId("dialog-form").addEventListener("submit", (event) => {
  event.preventDefault();
  if (!byId("confirm").hidden) runAction(asked);
});
document.addEventListener("click", ({ target }) => {
  const action = target.dataset.action && actionsOf(shown.detail)[target.dataset.action];
  if (action) askToConfirm(action);
});
