package schema

import "time"

// RouteIngressSuffix ends the name under which the gateways serve a row of Routes as an Ingress. No other Ingress may
// have it.
const RouteIngressSuffix = ".route.clusterparts"

// AdvanceGeneration updates the fields of a workload.RouteVersion as its row is put. They are zero for a row that does
// not exist.
func AdvanceGeneration(created *time.Time, generation *int64, changed bool) {
	if *generation == 0 {
		*created, changed = time.Now().UTC(), true
	}
	if changed {
		*generation++
	}
}
