package repotest

import (
	"path"
	"slices"
	"strings"
	"testing"
)

// The layers of cluster, from the bottom. A package imports only from its own layer and from lower ones, so nothing
// below the node sees a Node, a Config or Parts.
const (
	basicsLayer = iota // knows nothing of pods
	rowsLayer          // the types that users and runners work with
	blocksLayer        // each package that layers does not name
	loopsLayer         // what keeps a node and its cluster running
	nodeLayer          // package cluster
	addonsLayer
)

// layers has folders of cluster and of cluster/internal. A folder's layer also holds for what is below it.
var layers = map[int]string{
	basicsLayer: "access cause claimstore evictions glue ipam keyring nfsoptions podpipe probing procfs schema " +
		"storeoffer trust",
	rowsLayer:   "nodestats podevents podhost runner session state workload",
	blocksLayer: "runner/runnertest",
	loopsLayer:  "agent drain heartbeat leader page worker",
	addonsLayer: "apiserver backup benchfleet container csi doctor ingress loadbalancer machines mover nfs " +
		"orchestrator scenarios sitetest uninstall wireguard",
}

// layerOf counts the packages outside cluster as the lowest layer.
func layerOf(importPath string) int {
	folder, isBelow := strings.CutPrefix(importPath, module+"/cluster/")
	switch {
	case importPath == module+"/cluster":
		return nodeLayer
	case !isBelow:
		return basicsLayer
	}

	for folder = strings.TrimPrefix(folder, "internal/"); folder != "."; folder = path.Dir(folder) {
		for layer, folders := range layers {
			if slices.Contains(strings.Fields(folders), folder) {
				return layer
			}
		}
	}
	return blocksLayer
}

// benchProgram is no library. It is below cluster only to import the protocol of workers.
const benchProgram = "cluster/internal/benchfleet"

// withoutStore has the packages that could work on a node without a replica, each with the package of the store that it
// may import.
var withoutStore = map[string]string{
	"agent":      "",
	"barrier":    "",
	"dataplane":  "",
	"events":     "",
	"mirror":     "",
	"peer":       "",
	"podlog":     "",
	"podnet":     "",
	"podrun":     "",
	"timing":     "",
	"usage":      "",
	"conditions": "",
	"volume":     "",
	"podfiles":   "",
	"poddir":     "raftstore",     // for ErrVersion
	"pressure":   "raftstore/wal", // it wraps the store's file system, if there is one
}

func TestLayersOfClusterImportDownwards(t *testing.T) {
	for _, p := range golist(t, module+"/cluster/...") {
		layer := layerOf(p.ImportPath)
		isProduct := layer < addonsLayer && !strings.HasSuffix(p.ImportPath, "test")
		exception, hasNoStore := withoutStore[strings.TrimPrefix(p.ImportPath, module+"/cluster/internal/")]

		for _, i := range p.Imports {
			switch {
			case layerOf(i) > layer:
				t.Errorf("%s imports %s, which is in a higher layer", p.ImportPath, i)
			case isProduct && layerOf(i) > basicsLayer && strings.HasSuffix(i, "test"):
				t.Errorf("%s imports %s, which is for tests", p.ImportPath, i)
			case hasNoStore && part(i) == "raftstore" && i != module+"/"+exception:
				t.Errorf("%s imports %s; it is to take watches and small interfaces", p.ImportPath, i)
			}
		}
	}
}
