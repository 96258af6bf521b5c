package process

// KillOrphans kills the pods that a [Runner] has started for the named node and whose records are gone, as after the node's directory
// was emptied or moved away under them. Nothing else would ever stop them. dir is the absolute path of the directory that has each pod's
// Running.StateDir. It returns their names in it.
//
// cluster.Open calls it; no pod of that node may be starting meanwhile. It finds nothing on other systems than Linux.
func KillOrphans(node, dir string) (killed []string) { return killOrphans(node, dir) }
