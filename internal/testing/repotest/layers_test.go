package repotest

import (
	"path"
	"slices"
	"strings"
	"testing"
)

// layers has the folders of cluster/internal, from the bottom. A package imports only from its own layer and from lower
// ones, so nothing below the node sees a Node, a Config or Parts. The node is package cluster.
var layers = []string{"base", "rows", "host", "wire", "pod", "control", "node", "addons", "testing"}

// publicLayers has the public folders that are below the node. All others are addons.
var publicLayers = map[string]string{
	"glue": "base", "nodestats": "rows", "runner": "rows", "session": "rows", "state": "rows", "workload": "rows",
	"remote": "pod", "runner/process": "pod", "runner/runnertest": "pod",
}

// layerOf counts the packages outside cluster as the lowest layer.
func layerOf(importPath string) string {
	folder, isBelow := strings.CutPrefix(importPath, module+"/cluster/")
	switch {
	case importPath == module+"/cluster":
		return "node"
	case !isBelow:
		return "base"
	case strings.HasPrefix(folder, "internal/"):
		return strings.Split(folder, "/")[1]
	}

	for ; folder != "."; folder = path.Dir(folder) {
		if layer, ok := publicLayers[folder]; ok {
			return layer
		}
	}
	return "addons"
}

func heightOf(layer string) int { return slices.Index(layers, layer) }

// benchProgram is no library. It is below cluster only to import the protocol of workers.
const benchProgram = "cluster/internal/testing/benchfleet"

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
		if !slices.Contains(layers, layer) {
			t.Errorf("%s is in none of the folders %v", p.ImportPath, layers)
			continue
		}

		isProduct := heightOf(layer) < heightOf("addons") && !strings.HasSuffix(p.ImportPath, "test")
		exception, hasNoStore := withoutStore[strings.TrimPrefix(p.ImportPath, module+"/cluster/internal/"+layer+"/")]

		for _, i := range p.Imports {
			switch {
			case heightOf(layerOf(i)) > heightOf(layer):
				t.Errorf("%s imports %s, which is in a higher layer", p.ImportPath, i)
			case isProduct && layerOf(i) != "base" && strings.HasSuffix(i, "test"):
				t.Errorf("%s imports %s, which is for tests", p.ImportPath, i)
			case hasNoStore && part(i) == "raftstore" && i != module+"/"+exception:
				t.Errorf("%s imports %s; it is to take watches and small interfaces", p.ImportPath, i)
			}
		}
	}
}
