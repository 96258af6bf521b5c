package cluster

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// ErrOutdated stops a worker that was opened with settings that its servers refuse, and that has saved the servers'
// settings since. [Node.Outdated] is closed by then. Open the worker again.
var ErrOutdated = errors.New("cluster: the worker has to be opened again with its servers' settings")

// Outdated returns a channel that is closed when the node should be opened again, for one of two reasons:
//
//   - The node has chosen its own address, and the machine now reaches the other nodes from another address.
//   - The node is a worker, and the settings that the worker takes from its servers have changed.
//
// Call [Node.Shutdown], and then [Open] with the same Config. Pods that can survive the node process keep running.
// Until then the node goes on as well as it can, and has the warning state.Outdated with the reason.
func (n *Node) Outdated() <-chan struct{} { return n.outdated }

// outdatedReasons joins the reasons for the condition Outdated. It is safe for concurrent use.
type outdatedReasons struct {
	mu        sync.Mutex // held while the condition is reported, to keep the reports in order
	bySubject map[string]string
}

// The subjects of outdatedReasons.
const (
	subjectAddress  = "address"
	subjectPrefixes = "prefixes"
	subjectSettings = "settings"
	subjectTunnel   = "tunnel"
)

// reportOutdated sets or, with "", removes the reason about a subject.
func (w *wiring) reportOutdated(subject, reason string) {
	o := &w.whyOutdated
	o.mu.Lock()
	defer o.mu.Unlock()

	if reason == "" {
		delete(o.bySubject, subject)
	} else {
		o.bySubject[subject] = reason
	}

	w.conditions.Report(conditions.Outdated, strings.Join(slices.Sorted(maps.Values(o.bySubject)), "; "))
}

// askToReopen is reportOutdated for a reason that the next Open removes.
func (w *wiring) askToReopen(subject, reason string) {
	w.reportOutdated(subject, reason+", and it follows when it is started again")

	w.whyOutdated.mu.Lock()
	defer w.whyOutdated.mu.Unlock()

	if !chans.IsClosed(w.outdated) {
		close(w.outdated)
	}
}
