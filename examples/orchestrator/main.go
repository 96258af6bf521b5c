// Command orchestrator is a container orchestrator made of clusterparts, which kubectl, Helm and k9s speak to. It runs
// on Linux, as root. See cluster/orchestrator/docs/tutorial.md and cluster/orchestrator/docs/README.md.
package main

import "github.com/clusterparts/clusterparts/cluster/orchestrator"

func main() {
	orchestrator.Main(orchestrator.Options{})
}
