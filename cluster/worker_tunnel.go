package cluster

import (
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
)

// A node with a Tunnel exchanges no pod's packets with a node without. So the servers tell their workers the name of
// the addon, and a worker opens WorkerConfig.Tunnel, or says that it lacks the addon.

// tunnelAddon returns the name of the addon that has the node's Tunnel, or "".
func (w *wiring) tunnelAddon() string {
	for _, a := range w.attachedAddons() {
		if a.Tunnel != nil {
			return a.name
		}
	}
	return ""
}

// takesTunnel reports whether a worker of these servers opens WorkerConfig.Tunnel.
func (w *worker) takesTunnel(servers *workerapi.Settings) bool {
	name := w.parts.Worker.Tunnel.Name
	return name != "" && name == servers.Tunnel && !w.own.hasAddon(name) && w.own.network.VXLAN.Mode == ""
}

func (w *worker) adoptTunnel() {
	if w.saved != nil && w.takesTunnel(&w.saved.Settings) {
		w.cfg.Addons = append(slices.Clip(w.cfg.Addons), w.parts.Worker.Tunnel)
		w.openedWith.Tunnel = w.saved.Tunnel
	}
}

// reportMissingTunnel is silent if the next Open would add the tunnel.
func (w *worker) reportMissingTunnel(servers *workerapi.Settings) {
	reason := ""
	if servers.Tunnel != "" && w.tunnelAddon() == "" && !w.takesTunnel(servers) {
		reason = fmt.Sprintf("its servers send the packets of pods through %.32s; "+
			"give it that in place of any other tunnel, and restart it", servers.Tunnel)
	}

	w.reportOutdated(subjectTunnel, reason)
}
