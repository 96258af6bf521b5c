// Package prom turns the Stats of any part into Prometheus metrics. The package is a module of its own, so that the
// parts do not depend on Prometheus.
//
//	prometheus.MustRegister(prom.Collector("raftstore", store.Stats))
//	prometheus.MustRegister(prom.Collector("cluster", node.Stats)) // all parts of a node
//
// A metric's name consists of the collector's name and the field's name in snake case: LogBytes of raftstore is
// raftstore_log_bytes. The type of a field determines its metric:
//
//   - an unsigned integer is a counter, and its name ends in _total; but an unsigned integer whose name marks it as a
//     position (Revision, Version, Term, Index, Oldest, First, Last, Applied, Commit, or ending in one of these), is a
//     gauge
//   - any other number is a gauge, and so is a bool: 1 or 0
//   - a [time.Duration] is a gauge in seconds (_seconds), a [time.Time] is a gauge in seconds since 1970
//     (_timestamp_seconds, 0 where it is zero)
//   - a string, and an integer that has a String method, is a label of one gauge _info, which is always 1
//   - the fields of a nested struct get the name of that struct's field as a prefix; the fields of an embedded struct
//     get no prefix
//   - a nested struct of just the fields Bounds, Counts and Sum, like raftstore.Latencies, is also a histogram
//     (_seconds)
//   - a map with values of one of these types gets a label named key, which holds the map's key
//   - other types and nil values are left out
//
// The defaults exist so that the parts need to know nothing of Prometheus. A tag overrides the defaults:
// `prom:"gauge"`, `prom:"counter"`, `prom:"-"` to leave the field out, `prom:"label=peer"` to name a map's label,
// `prom:"omit=Waiting"` on a struct to leave out one of its fields; separate two options with a comma.
//
// The file alerts.yml in this module has Prometheus alert rules for the collectors "raftstore" and "gateway".
package prom
