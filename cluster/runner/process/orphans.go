package process

import "github.com/clusterparts/clusterparts/cluster/runner"

// Remains reports whether a [Runner] has left something of a pod that only a Runner can take up: a process, or an exit
// that has not led to a restart. Ask it before you give a pod to another runner, which would start a second copy.
func Remains(r runner.Running) bool { return remains(r) }

// KillOrphans kills the pods that a [Runner] has started for the named node and whose records are gone, as after the
// node's directory was emptied or moved away under them. Nothing else would ever stop them. dir is the absolute path of
// the directory that has each pod's Running.StateDir. The result has the names of the killed pods in dir.
//
// cluster.Open calls KillOrphans; no pod of that node may be starting meanwhile. KillOrphans finds nothing on other
// systems than Linux.
func KillOrphans(node, dir string) (killed []string) { return killOrphans(node, dir) }
