// Package prom turns the Stats of any part into Prometheus metrics. It is a module of its own, so that the parts do not
// depend on Prometheus.
//
//	prometheus.MustRegister(prom.Collector("raftstore", store.Stats))
//	prometheus.MustRegister(prom.Collector("cluster", node.Stats)) // all parts of a node
//
// Names are the collector's name and the field's in snake case: LogBytes of raftstore is raftstore_log_bytes. What a
// field becomes follows from its type:
//
//   - an unsigned integer is a counter, and its name ends in _total; but one that is a position, as told
//     by its name (Revision, Version, Term, Index, Oldest, First, Last, Applied, Commit, or ending in one of these),
//     is a gauge
//   - any other number is a gauge, and so is a bool: 1 or 0
//   - a [time.Duration] is a gauge in seconds (_seconds), a [time.Time] one in seconds since 1970
//     (_timestamp_seconds, 0 where it is zero)
//   - a string, and an integer that has a String method, is a label of one gauge _info, which is always 1
//   - a struct's fields come under its field's name; an embedded struct's as if they were its own
//   - a map from something to one of these has a label with the key, named key
//   - other types and nil values are left out
//
// The defaults exist so that the parts need to know nothing of Prometheus.
// A tag overrides them: `prom:"gauge"`, `prom:"counter"`, `prom:"-"` to leave it out, `prom:"label=peer"` to name a
// map's label, `prom:"omit=Waiting"` on a struct to leave out one of its fields; separate two options with a comma.
package prom
