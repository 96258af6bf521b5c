// Adds a set's own events, which only the API has, to those of its pods.
"use strict";

const eventsLifetime = 5000; // ms
const maxSetEvents = 100;

let setEvents; // of the last set in view

// eventsOfSet says what is known, and asks again for a later drawing.
function eventsOfSet({ kind, key }) {
  const { name, ...target } = targetOf("", "events", key);
  if (!may("list", target)) return [];
  const path = `${pathOf(target)}?${new URLSearchParams({ fieldSelector: `involvedObject.kind=${kind},involvedObject.name=${name}` })}`;
  if (setEvents?.path !== path) setEvents = { path, items: [], expires: 0 };
  const known = setEvents;
  if (known.expires < Date.now()) {
    known.expires = Infinity;
    readAPI(path, { signal: AbortSignal.timeout(requestTimeout) }).then(({ items }) => {
      known.items = items.map((e) => ({
        time: e.lastTimestamp ?? e.eventTime ?? e.metadata.creationTimestamp, object: `${kind} ${key}`,
        reason: e.reason ?? "", message: e.message ?? "", warning: e.type === "Warning",
      })).sort(newestFirst);
    }, () => {}).finally(() => { known.expires = Date.now() + eventsLifetime; }); // the header tells of a lost connection
  }
  return known.items;
}

const newestFirst = (a, b) => new Date(b.time) - new Date(a.time);

sections.events[0] = ({ events, detail }) => {
  const own = detail?.set?.object ? eventsOfSet(detail.set.object) : [];
  drawEvents({
    events: !own.length ? events : {
      items: [...events.items ?? [], ...own.slice(0, maxSetEvents)].sort(newestFirst),
      omitted: (events.omitted ?? 0) + Math.max(own.length - maxSetEvents, 0),
    },
  });
};
