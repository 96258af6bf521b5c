package orchestrator

import (
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
)

// defaultNodeName prefers the name under which the node has joined, since the host name may have changed.
func defaultNodeName(dir string) string {
	// A command that needs the credentials reports why it cannot read them.
	if name, _ := cluster.DirName(dir); name != "" {
		return name
	}

	host, _ := os.Hostname() // without one, the node asks for a name
	return strings.ToLower(host)
}
