// The login, and calls of the API. The token goes in a header and never in a cookie, so no other site can make a request with it.
"use strict";

let token = sessionStorage.getItem("token");
let session;

// logOut loads the page again, so that nothing stays of what it has shown.
function logOut(reason = "") {
  sessionStorage.clear();
  sessionStorage.setItem("reason", reason);
  location.reload();
}

async function fetchAsUser(url, { headers, ...options } = {}) {
  const response = await fetch(url, { ...options, redirect: "error", headers: { ...headers, Authorization: `Bearer ${token}` } });
  if (response.status === 401 && session) logOut("Your token is no longer valid.");
  return response;
}

// callAPI throws the message and the code of a Status.
async function callAPI(path, { body, type = "json", ...options } = {}) {
  const response = await fetchAsUser(pageURL(`../${path}`),
    { ...options, ...body && { body: JSON.stringify(body), headers: { "Content-Type": `application/${type}` } } });
  if (!response.ok) throw await errorOf(response);
  return response;
}

const readAPI = async (path, options) => (await callAPI(path, options)).json();

// A target has the attributes of a resource as an access review names them.
function pathOf({ group, resource, namespace, name, subresource }) {
  return [...group ? ["apis", group] : ["api"], "v1", namespace && "namespaces", namespace, resource, name, subresource]
    .filter(Boolean).map(encodeURIComponent).join("/");
}

function targetOf(group, resource, key) {
  const [name, namespace] = key.split("/").reverse();
  return { group, resource, namespace, name };
}

const reviewLifetime = 60000; // ms
const reviews = new Map();

// may says what is known, and has the page drawn again when it learns more. It only decides what is offered.
function may(verb, target) {
  const resourceAttributes = { ...target, verb }, key = JSON.stringify(resourceAttributes), review = reviews.get(key) ?? { allowed: false, expires: 0 };
  if (review.expires < Date.now()) {
    reviews.set(key, Object.assign(review, { expires: Date.now() + reviewLifetime }));
    const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec: { resourceAttributes } };
    readAPI("apis/authorization.k8s.io/v1/selfsubjectaccessreviews", { method: "POST", body }).then(({ status }) => {
      if (review.allowed !== status.allowed) schedulePoll(20);
      review.allowed = status.allowed;
    }, () => { review.expires = 0; });
  }
  return review.allowed;
}

async function loadSession() {
  session = await readAPI("ui/session.json");
  const names = session.namespaces.length ? session.namespaces : [""], chosen = sessionStorage.getItem("namespace");
  draw("user", session.user);
  draw("namespace", names.map((value) => element("option", { value }, value || "All namespaces")));
  byId("namespace").value = names.includes(chosen) ? chosen : names[0];
}

function askForToken(reason) {
  sessionStorage.removeItem("token");
  draw("notice");
  draw("connection");
  draw("login-failure", reason);
  byId("login").hidden = false;
  byId("token").focus();
}

async function logIn() {
  try {
    await loadSession();
  } catch (error) {
    if (error.code === 401) return askForToken("The cluster does not accept this token.");
    if (token !== sessionStorage.getItem("token")) return askForToken(error.message);
    drawFailure(error); // the token was good, so the user has nothing to enter
    return setTimeout(logIn, pollInterval);
  }
  sessionStorage.setItem("token", token);
  byId("token").value = "";
  byId("login").hidden = true;
  byId("account").hidden = false;
  document.body.classList.add("logged-in");
  poll();
}

hooks.fetchState = (url, options) => session && fetchAsUser(url, options);
hooks.parameters = () => ({ namespace: byId("namespace").value });

byId("connection").after(byId("account"));
byId("logout").addEventListener("click", () => logOut());
byId("namespace").addEventListener("focus", () => loadSession().catch(() => {})); // the header tells of a lost connection
byId("namespace").addEventListener("change", ({ target }) => {
  sessionStorage.setItem("namespace", target.value);
  poll();
});
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  token = byId("token").value.trim();
  logIn();
});
token ? logIn() : askForToken(sessionStorage.getItem("reason"));
