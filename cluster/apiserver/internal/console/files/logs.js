// The live log of the pod in view.
"use strict";

const firstLines = 500;
const maxLogLength = 200000; // characters on the page
const logPause = 200; // ms between two drawings
const logRetry = 3000;

let followed; // what is being read, and how to stop that

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const logOf = (pod) => ({ ...targetOf("", "pods", pod.key), subresource: "log" });

function drawLog(pod) {
  const target = pod && logOf(pod);
  byId("logs").hidden = !pod || !may("get", target);
  if (byId("logs").hidden) {
    followed?.reading.abort();
    followed = undefined;
    return;
  }
  draw("log-container", pod.containers.map(({ name }) => element("option", { value: name }, name)));
  if (!followed) {
    byId("log-container").value = (pod.containers.find((c) => c.role === "main") ?? pod.containers[0]).name;
    byId("log-previous").checked = false;
  }
  const previous = byId("log-previous").checked;
  const path = `${pathOf(target)}?${new URLSearchParams({
    container: byId("log-container").value, tailLines: firstLines, follow: !previous, previous, timestamps: byId("log-times").checked,
  })}`;
  const key = [path, pod.node, pod.created, previous && pod.restarts].join();
  if (followed?.key === key) return;
  followed?.reading.abort();
  followed = { key, reading: new AbortController() };
  draw("log-text");
  followLog(path, followed.reading.signal);
}

async function followLog(path, signal) {
  while (!signal.aborted) {
    try {
      return await readLog(path, signal);
    } catch (error) {
      if (signal.aborted) return;
      draw("log-state", element("span.message", error.code ? error.message : "The log broke off. Trying again."));
      if ([401, 403, 404].includes(error.code)) return; // all else passes, such as a container's wait to start
    }
    await sleep(logRetry);
  }
}

// readLog reads at the pod's pace and draws at its own, so a pod that writes much neither freezes the page nor leaves it behind.
async function readLog(path, signal) {
  const reader = (await callAPI(path, { signal })).body.pipeThrough(new TextDecoderStream()).getReader();
  draw("log-text");
  draw("log-state", badge("Ready", "Following"));
  let pending = "";
  const flush = () => {
    if (pending && !signal.aborted) appendLog(pending);
    pending = "";
  };
  const ticker = setInterval(flush, logPause);
  try {
    for (let part; !(part = await reader.read()).done;) pending = (pending + part.value).slice(-maxLogLength);
    draw("log-state", badge("Stopping", "End of the log"));
  } finally {
    clearInterval(ticker);
    flush();
  }
}

// appendLog drops a terminal's colours, and scrolls only for a reader who is at the end.
function appendLog(text) {
  const box = byId("log-text"), isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 8;
  const node = box.firstChild ?? box.appendChild(new Text());
  node.appendData(text.replace(/\x1b\[[0-9;?]*[A-Za-z]/g, ""));
  node.deleteData(0, Math.max(node.length - maxLogLength, 0));
  if (isAtEnd) box.scrollTop = box.scrollHeight;
}

hooks.logAdvice = (pod) => !may("get", logOf(pod)) && element("p.note.advice", "To read the log, here or with ", element("span.code", "kubectl logs"),
  ", you need a role that permits ", element("span.code", "get pods/log"), " in this namespace.");

byId("charts").after(byId("logs"));
byId("logs").addEventListener("change", () => drawLog(shown.detail?.pod));
