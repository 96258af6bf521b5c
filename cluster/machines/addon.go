package machines

import (
	"log/slog"
	"sync"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Addon returns the addon "machines". The addon works on the server that leads, and does nothing on a worker, so the
// same value may be given to all nodes. The cluster needs tokens (cluster.Config.Token); without tokens, each attempt
// to create a machine is logged as failed. For an invalid cfg, cluster.Open returns joined *clusterparts.FieldErrors.
func Addon(cfg Config) cluster.Addon {
	invalid := cfg.defaultAndValidate()
	return cluster.Addon{Name: "machines", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		if invalid != nil || n.Store == nil {
			return cluster.Attachment{}, invalid
		}
		a := &addon{Config: cfg, node: n, log: n.Config().Logger.With("addon", "machines")}
		return cluster.Attachment{Controller: workload.ControllerFunc(a.lead), Stats: a.copyStats}, nil
	}}
}

// Stats is the addon's entry in cluster.Stats. The numbers of machines come from the last plan, and are 0 unless the
// node leads.
type Stats struct {
	Joining int // asked for, and not Up yet
	Joined  int
	Leaving int // being drained or deleted
	Unknown int // listed by the Provider, but not the addon's

	Failures uint64 // of this node's calls of the Provider
}

type addon struct {
	Config
	node *cluster.Node
	log  *slog.Logger

	statsMu sync.Mutex
	stats   Stats
}

func (a *addon) copyStats() any {
	a.statsMu.Lock()
	defer a.statsMu.Unlock()
	return a.stats
}

func (a *addon) countMachines(all []machine, listed int) {
	a.statsMu.Lock()
	defer a.statsMu.Unlock()

	s := Stats{Unknown: listed, Failures: a.stats.Failures}
	for _, m := range all {
		switch m.Phase {
		case requested, created:
			s.Joining++
		case joined:
			s.Joined++
		case draining, deleting:
			s.Leaving++
		}

		if m.isListed {
			s.Unknown--
		}
	}

	a.stats = s
}
