package cluster

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
)

// DirName returns the name under which the node with a directory, its Config.Dir, has joined its cluster. A program
// that derives Config.Name from the host name should prefer this name, since a node cannot be renamed. DirName changes
// nothing, and the node may be running.
//
// The name is "" if the directory holds no credentials (see [DirRole]), and for a server that uses Config.TLS.
//
// DirName fails if the credentials cannot be read.
func DirName(dir string) (string, error) {
	name, err := credentials.ServerName(credentialsDir(dir))
	if name == "" && err == nil {
		name, err = credentials.WorkerName(workerDir(dir))
	}
	if err != nil {
		return "", fmt.Errorf("cluster: reading the name of a node: %w", err)
	}

	return name, nil
}
