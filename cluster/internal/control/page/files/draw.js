// Elements, formats and pieces. Whatever comes from the cluster becomes a text node or an attribute's value, never HTML.
"use strict";

// The look of each state: its tone and its sign, so that colour is never the only difference.
const looks = {
  Ready: ["good", "●"], Up: ["good", "●"], alive: ["good", "●"], Complete: ["good", "✓"], Succeeded: ["quiet", "✓"],
  Served: ["good", "●"], Unserved: ["warn", "!"], Starting: ["busy", "◐"], Progressing: ["busy", "◐"],
  Pending: ["warn", "○"], NotReady: ["warn", "!"], suspect: ["warn", "!"], Paused: ["quiet", "‖"],
  InTrouble: ["warn", "!"], Bound: ["good", "●"], Stopping: ["quiet", "–"], Away: ["quiet", "–"],
  Failed: ["bad", "✕"], JobFailed: ["bad", "✕"], Stalled: ["bad", "!"], Invalid: ["bad", "✕"],
  Down: ["bad", "!"], Lost: ["bad", "✕"], failed: ["bad", "✕"], Saved: ["quiet", "✓"],
  Unreachable: ["bad", "✕"], Unknown: ["quiet", "?"],
};
const lookOf = (state) => Object.hasOwn(looks, state) ? looks[state] : ["quiet", "○"];
const podStates = ["Ready", "Starting", "NotReady", "Pending", "Paused", "Stopping", "Failed", "Succeeded", "Saved"];

// Elements

// element describes an element: "td.name", perhaps its attributes, and its children. Children that are false or empty are dropped.
function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const attributes = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  return { tag, attributes: classes.length ? { ...attributes, class: classes.join(" ") } : attributes, children };
}

const createElement = (tag) =>
  tag === "svg" || tag === "path" ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);

// An element is drawn again only as the same thing, so that the focus never passes to another link, button or row. The attribute
// "data-key" says what a row is about.
function identityOf({ tag = "#text", attributes: a = {} }) {
  return `${tag} ${a["data-key"] ?? a["data-node"] ?? a.href ?? a["data-action"] ?? a["data-filter"] ?? a.value ?? ""}`;
}

// patchChildren changes only what differs, which keeps scroll positions and selected text.
function patchChildren(parent, children) {
  const wanted = children.flat(Infinity).filter((child) => child || child === 0);
  const spare = Map.groupBy(parent.childNodes, (node) => node.identity);
  const nodes = wanted.map((child) => {
    const identity = identityOf(child);
    return spare.get(identity)?.shift() ?? Object.assign(child.tag ? createElement(child.tag) : new Text(), { identity });
  });
  for (const unused of spare.values()) unused.forEach((node) => node.remove());

  let next = parent.firstChild;
  wanted.forEach((child, i) => {
    const node = nodes[i];
    if (child.tag) {
      patchAttributes(node, child.attributes);
      patchChildren(node, child.children);
    } else if (node.data !== String(child)) {
      node.data = child;
    }
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  });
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

const byId = (id) => document.getElementById(id);

function draw(id, ...children) {
  const focused = document.activeElement;
  patchChildren(byId(id), children);
  if (document.activeElement !== focused) focused?.focus({ preventScroll: true }); // a row that moves loses the focus
}

// Formats

// toLocaleString would make a formatter for each number.
const numberFormat = (options) => new Intl.NumberFormat("en-US", options).format;
const decimalFormats = [0, 1, 2].map((maximumFractionDigits) => numberFormat({ maximumFractionDigits }));
const formatCount = numberFormat();
const countOf = (n, noun, nouns = `${noun}s`) => `${formatCount(n)} ${n === 1 ? noun : nouns}`;
const formatDecimal = (n) => decimalFormats[n < 10 ? 2 : n < 100 ? 1 : 0](n);
const formatCores = (millicores) => (millicores / 1000).toLocaleString("en-US", { maximumSignificantDigits: 3 });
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

const formatTimeLeft = (state, time) => time && formatAge({ time }, state.time);

const formatStates = (states, order) =>
  order.filter((s) => states?.[s]).map((s) => `${formatCount(states[s])} ${spellState(s).toLowerCase()}`).join(" · ");

// Pieces

function badge(state, text = spellState(state)) {
  const [tone, sign] = lookOf(state);
  return element(`span.badge.${tone}`, element("span.sign", { "aria-hidden": true }, sign), text);
}

// The node's plain words come first. The stored message stays at hand as a tooltip.
const stateBadge = ({ state, problem }) => badge(state, problem);
const messageLine = ({ message, explanation }) =>
  explanation ? element("p.message", { title: message }, explanation) : message && element("p.message", message);

const tag = (text, tone = "quiet") => element(`span.tag.${tone}`, text);
const meter = (...parts) => element("div.meter", { "aria-hidden": true },
  parts.map(([tone, share]) => element(`span.${tone}`, { share })));
const heading = (title, ...rest) => element("div.heading", element("h2", title), rest);
const muted = (...text) => element("span.muted", ...text);
const tileClass = (state) => `tile.${podStates.includes(state) ? state : "Pending"}`;

const fact = (name, value) => element("div", element("dt", name), element("dd", value));

// viewLink leads to the view of a pod, set or node.
const viewAddress = (kind, name) => `#${kind}/${encodeURIComponent(name).replaceAll("%2F", "/")}`;
const viewLink = (kind, name, text = keyWithNamespace(name)) => element("a.link", { href: viewAddress(kind, name) }, text);

// filterButton shows the pods that match a filter.
const filterButton = (filter, ...text) => element("button.link", { "data-filter": filter, title: "Show its pods" }, ...text);

// keyWithNamespace plays down all but the last element of a key.
function keyWithNamespace(key) {
  const cut = key.lastIndexOf("/") + 1;
  return [muted(key.slice(0, cut)), key.slice(cut)];
}

const troubleFirst = (items, inTrouble) => [...items.filter(inTrouble), ...items.filter((x) => !inTrouble(x))];

const row = (key, ...cells) => element("tr", { "data-key": key }, cells);

function table(columns, rows) {
  return element("div.scroll", { tabindex: 0 }, element("table",
    element("thead", element("tr", columns.map(([title, kind]) => element(kind ? `th.${kind}` : "th", { scope: "col" }, title)))),
    element("tbody", rows)));
}

// inNamespace ends a statement that holds only for the namespace that the user has chosen.
const inNamespace = () => hooks.parameters().namespace ? ` in ${hooks.parameters().namespace}` : "";

// listBody draws a list, or says why there is none, and says what the node has left out.
function listBody(list, noun, drawItems, hint = "Those in trouble come first.") {
  if (list.unavailable) return element("p.empty", list.unavailable);
  const where = noun === "node" ? "" : inNamespace();
  if (!list.items.length) return element("p.empty", list.filter ? `No ${noun}${where} matches.` : `No ${noun}s${where}.`);
  return [drawItems(list.items), list.omitted > 0 && element("p.note", `${countOf(list.omitted, `more ${noun}`)} not shown. ${hint}`)];
}
