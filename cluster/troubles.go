package cluster

import (
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// trouble is a kind of lasting fault that a node finds in itself. While it lasts it is in the node's row and Stats.
type trouble struct {
	name       string
	repelsPods bool // it is among the row's Conditions; otherwise among its Warnings
	unready    bool // /readyz fails
}

var (
	diskPressure        = trouble{name: state.DiskPressure, repelsPods: true}
	memoryPressure      = trouble{name: state.MemoryPressure, repelsPods: true}
	certificateExpiring = trouble{name: state.CertificateExpiring}
	certificateInvalid  = trouble{name: state.CertificateInvalid, unready: true}
	unauthenticated     = trouble{name: state.Unauthenticated}

	allTroubles = []trouble{
		diskPressure, memoryPressure, certificateExpiring, certificateInvalid, unauthenticated, servicesUnserved,
		podsUnreachable, hostMisconfigured,
		shareUnsaved,
	}
)

// troubles has the reason for each present trouble. It is safe for concurrent use.
type troubles struct {
	changed chan struct{} // of capacity 1, for the heartbeat

	mu      sync.Mutex
	reasons map[trouble]string
}

// reportTrouble sets the reason for a trouble, or ends it with "". It does not block. Each new reason is a write to the
// store, so it should have no number that keeps changing.
func (w *wiring) reportTrouble(t trouble, reason string) {
	reason = events.Shorten(reason)
	w.troubles.mu.Lock()
	before := w.troubles.reasons[t]
	w.troubles.reasons[t] = reason
	w.troubles.mu.Unlock()

	if reason == before {
		return
	}

	chans.Signal(w.troubles.changed)
	if reason == "" {
		w.log.Info("a trouble of the node is over", "trouble", t.name)
	} else {
		w.log.Warn("the node is in trouble", "trouble", t.name, "reason", reason)
	}
}

func (ts *troubles) reason(t trouble) string {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.reasons[t]
}

// addTo leaves the map that a has from gossip as it is.
func (ts *troubles) addTo(a *NodeAttributes) {
	for _, t := range allTroubles {
		reason, into := ts.reason(t), &a.Warnings
		if reason == "" {
			continue
		}
		if t.repelsPods {
			into = &a.Conditions
		}

		with := map[string]string{t.name: reason}
		maps.Copy(with, *into)
		*into = with
	}
}

// whyUnready returns the reason for a trouble that fails /readyz, or "".
func (ts *troubles) whyUnready() string {
	for _, t := range allTroubles {
		if reason := ts.reason(t); t.unready && reason != "" {
			return reason
		}
	}
	return ""
}
