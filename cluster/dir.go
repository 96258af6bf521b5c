package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// DirRole reports the role for which a node's directory, its Config.Dir, holds credentials: [ServerRole] or
// [WorkerRole]. A node with credentials opens without a token. DirRole changes nothing, and the node may be running.
//
// The role is "" if the directory does not exist or holds no credentials: the node has never joined, has left, or has
// only been restored from a backup. A server that uses Config.TLS in place of a token has credentials only once its
// cluster has made a token for workers.
//
// DirRole fails if the directory cannot be read.
func DirRole(dir string) (state.Role, error) {
	// ReadDir would not do for this, since on Windows it takes a file for a missing directory.
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if _, err := os.ReadDir(dir); err != nil {
		return "", fmt.Errorf("cluster: reading the role of a node: %w", err)
	}

	// A worker that is being promoted has both.
	switch {
	case credentials.Exist(credentialsDir(dir)):
		return ServerRole, nil
	case credentials.IsWorker(workerDir(dir)):
		return WorkerRole, nil
	}

	return "", nil
}

// OpensWorker reports whether [Open] would open a worker with this Config, and not a server. The answer follows from
// Token, TLS and the credentials in Dir.
func (c *Config) OpensWorker() bool { return c.isWorker() }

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
