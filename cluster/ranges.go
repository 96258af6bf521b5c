package cluster

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
)

// notePrefixes is called before each start of the agent. The agent keeps its first prefixes, which a worker that
// reaches no server takes from its saved row.
func (w *wiring) notePrefixes(prefixes []netip.Prefix) {
	w.agentPrefixes.CompareAndSwap(nil, &prefixes)
	if !slices.Equal(*w.agentPrefixes.Load(), prefixes) {
		w.askToReopen(subjectPrefixes, "its servers have given it other addresses for its pods")
		return
	}

	if stranded := ipam.ListUncovered(w.cfg.PodNetwork.Pods, prefixes); len(stranded) > 0 {
		w.reportOutdated(subjectPrefixes, fmt.Sprintf(
			"its pods have addresses in %v, outside the ranges of pods; stop all its pods, and restart it", stranded))
	}
}
