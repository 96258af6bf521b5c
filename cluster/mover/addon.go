package mover

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const addonName = "mover"

// Config configures [Addon]. The zero value is valid.
type Config struct {
	// Reserve is the number of bytes that must stay free on the node's disk when the node receives data. Reserve must
	// not be negative. Default: a tenth of the disk and at most 1 GiB, below which a node by default has the condition
	// DiskPressure.
	Reserve int64
}

// Addon returns the addon "mover", with which a node sends and receives the data of claims. A server with the addon
// also carries out the transfers while the server leads, so all servers need the addon.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		if cfg.Reserve < 0 {
			return cluster.Attachment{}, &clusterparts.FieldError{
				Object: "mover.Config",
				Path:   "Reserve",
				Reason: "must not be negative",
			}
		}
		if n.KV == nil {
			return cluster.Attachment{}, cluster.ErrNoStore
		}

		a := &agent{
			dir:     n.Config().Dir,
			volumes: n.Internals().Volumes,
			reserve: cfg.Reserve,
			lookUp:  lookUpFrom(n),
			log:     n.Config().Logger,
		}

		attachment := cluster.Attachment{Run: a.sweepStages, Serve: a.serve}
		if !n.IsWorker() {
			attachment.Controller = workload.ControllerFunc(server{n}.runTransfers)
			attachment.ServeWorker = server{n}.serveWorker
		}

		return attachment, nil
	}}
}

// server has what needs the store, and asks other nodes.
type server struct{ *cluster.Node }

func asServer(n *cluster.Node) (server, error) {
	if n == nil || n.Store == nil {
		return server{}, cluster.ErrNoStore
	}
	return server{n}, nil
}
