// Where the user was in each entry of the tab's history, so that Back leads there again.
"use strict";

const maxPlaces = 20;
const places = new Map(); // by the key of the entry, the last used last

const scrollersOf = (id) => [...byId(id).querySelectorAll(".scroll")];
const placeOfEntry = () => places.get(window.navigation?.currentEntry.key);

// savePlace also keeps the state, which is all that there is to show if the connection is lost.
function savePlace(view, state) {
  const { key } = navigation.currentEntry, focused = document.activeElement;
  places.delete(key);
  places.set(key, {
    view, state, filter: byId("filter").value, top: scrollY,
    scrolled: Object.keys(sections).map((id) => [id, scrollersOf(id).map((e) => ({ top: e.scrollTop, left: e.scrollLeft }))]),
    link: focused.matches("section a") && `#${focused.closest("section").id} [href="${CSS.escape(focused.getAttribute("href"))}"]`,
  });
  if (places.size > maxPlaces) places.delete(places.keys().next().value);
}

function restorePlace({ top, scrolled, link }) {
  for (const [id, positions] of scrolled) scrollersOf(id).forEach((e, i) => e.scrollTo(positions[i]));
  if (link) document.querySelector(link)?.focus({ preventScroll: true });
  scrollTo(0, top);
}

const lastStateOf = (view) => [...places.values()].findLast((place) => place.view === view)?.state;
