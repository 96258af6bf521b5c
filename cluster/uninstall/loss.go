package uninstall

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// LossError means that [Run] has changed nothing, because the node's directory has data that may exist nowhere else.
// Each list is sorted.
type LossError struct {
	Dir     string
	Store   bool     // the directory has a copy of the cluster's store
	Member  bool     // the node is a server that has not left, so the cluster may need the node's vote
	Claims  []string // namespace/name of the claims that have files
	Volumes []string // the persistent volumes of the built-in drivers
	Backups []string // the names of the files in the subdirectory "backups"
	Entries []string // other entries that have files, such as those of Config.DataEntries
}

func (e *LossError) Error() string {
	var losses []string
	if e.Member {
		losses = append(losses, "a server's store and vote")
	} else if e.Store {
		losses = append(losses, "a copy of the cluster's store")
	}

	for _, kind := range []struct {
		words string
		names []string
	}{
		{"the data of the claims", e.Claims},
		{"the data of the persistent volumes", e.Volumes},
		{"the backups", e.Backups},
		{"the files in", e.Entries},
	} {
		if len(kind.names) > 0 {
			losses = append(losses, kind.words+" "+listFirstNames(kind.names))
		}
	}

	return fmt.Sprintf("uninstall: %s stays, since it has %s", e.Dir, strings.Join(losses, "; "))
}

func listFirstNames(names []string) string {
	const most = 5
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}

func (d *directory) checkNothingIsLost(role state.Role, dataEntries []string) error {
	loss := &LossError{
		Dir:     d.given,
		Store:   d.hasFiles(storeDir),
		Member:  role == cluster.ServerRole,
		Volumes: d.listWithFiles(volumesDir),
		Backups: d.listWithFiles(backupsDir),
	}

	for _, name := range d.listWithFiles(claimsDir) {
		if namespace, claim, isClaim := strings.Cut(name, "_"); isClaim {
			loss.Claims = append(loss.Claims, namespace+"/"+claim)
		} else { // as for the directories that a node has set aside
			loss.Entries = append(loss.Entries, filepath.Join(claimsDir, name))
		}
	}

	for _, name := range append([]string{previousDir}, dataEntries...) {
		if d.hasFiles(name) {
			loss.Entries = append(loss.Entries, name)
		}
	}

	slices.Sort(loss.Claims)
	slices.Sort(loss.Entries)
	if loss.Store || loss.Member || len(slices.Concat(loss.Claims, loss.Volumes, loss.Backups, loss.Entries)) > 0 {
		return loss
	}

	return nil
}

// listWithFiles returns the entries of a subdirectory that are files, or have files.
func (d *directory) listWithFiles(subdirectory string) (names []string) {
	entries, _ := os.ReadDir(d.join(subdirectory)) // what cannot be listed cannot be deleted
	for _, entry := range entries {
		if d.hasFiles(filepath.Join(subdirectory, entry.Name())) {
			names = append(names, entry.Name())
		}
	}
	return names
}
