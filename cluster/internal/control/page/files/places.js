// Where the user was in each entry of the tab's history, so that Back and a reload lead there again. The entry holds its place.
"use strict";

const maxLastStates = 20;
const lastStates = new Map(); // by view, the last used last; they are all that there is to show if the connection is lost

const scrollersOf = (id) => [...byId(id).querySelectorAll(".scroll")];
const placeOfEntry = () => window.navigation?.currentEntry.getState();

function savePlace(view) {
  const focused = document.activeElement;
  const place = {
    view, filter: byId("filter").value, nodeFilter: byId("node-filter").value, top: scrollY,
    scrolled: Object.keys(sections).map((id) => [id, scrollersOf(id).map((e) => ({ top: e.scrollTop, left: e.scrollLeft }))]),
    link: focused.matches("section a") && `#${focused.closest("section").id} [href="${CSS.escape(focused.getAttribute("href"))}"]`,
  };
  window.navigation?.updateCurrentEntry({ state: place });
}

function restorePlace({ top, scrolled, link }) {
  for (const [id, positions] of scrolled) scrollersOf(id).forEach((e, i) => e.scrollTo(positions[i]));
  if (link) document.querySelector(link)?.focus({ preventScroll: true });
  scrollTo(0, top);
}

function keepLastState(view, state) {
  lastStates.delete(view);
  lastStates.set(view, state);
  if (lastStates.size > maxLastStates) lastStates.delete(lastStates.keys().next().value);
}
