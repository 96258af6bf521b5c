package uninstall

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// LossError means that [Run] has changed nothing, because the node's directory has data that may exist nowhere else.
// Each list is sorted.
type LossError struct {
	Dir     string
	Store   bool     // the directory has a copy of the cluster's store, which may be the last
	Member  bool     // the node is a server that has not left, so the cluster may need the node's vote
	Claims  []string // namespace/name of the claims that have files
	Volumes []string // the persistent volumes of the built-in drivers
	Backups []string // the names of the files in the subdirectory "backups"
	Entries []string // other entries that have files, such as those of Config.DataEntries

	// AddonData describes the data of addons, such as images, that a forced leave could not copy to another server,
	// and the files that the node keeps for pods.
	AddonData []string
}

func (e *LossError) Error() string {
	var losses []string
	if e.Member {
		losses = append(losses, "a server's store and vote")
	} else if e.Store {
		losses = append(losses, "a copy of the cluster's store, which may be the last")
	}

	for _, kind := range []struct {
		words string
		names []string
	}{
		{"the data of the claims", e.Claims},
		{"the data of the persistent volumes", e.Volumes},
		{"the only copy of", e.AddonData},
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

func (d *directory) checkNothingIsLost(role state.Role, cfg Config) error {
	loss := &LossError{
		Dir:     d.given,
		Store:   d.hasFiles(storeDir),
		Member:  role == cluster.ServerRole,
		Volumes: d.listWithFiles(volumesDir),
		Backups: d.listWithFiles(backupsDir),
	}

	// The other servers have the store, and save backups of their own.
	if note, err := os.ReadFile(d.join(departureFile)); err == nil {
		loss.Store = false
		loss.Member = false
		loss.Backups = slices.DeleteFunc(loss.Backups, scheduledBackups(cfg.Node.Name).MatchString)
		for line := range strings.Lines(string(note)) {
			loss.AddonData = append(loss.AddonData, strings.TrimSpace(line))
		}
	}

	for _, name := range d.listWithFiles(claimsDir) {
		if namespace, claim, isClaim := strings.Cut(name, "_"); isClaim {
			loss.Claims = append(loss.Claims, namespace+"/"+claim)
		} else if name != "ephemeral" { // that has only marks, unlike the directories that a node has set aside
			loss.Entries = append(loss.Entries, filepath.Join(claimsDir, name))
		}
	}

	for _, name := range d.listWithFiles(podsDir) {
		if pod, _ := poddir.ReadRecord(filepath.Join(d.join(podsDir), name)); pod.KeepFiles {
			loss.AddonData = append(loss.AddonData, "the files of pod "+pod.Key())
		}
	}

	for _, name := range append([]string{previousDir, poddir.AsideDir}, cfg.DataEntries...) {
		if d.hasFiles(name) {
			loss.Entries = append(loss.Entries, name)
		}
	}

	slices.Sort(loss.Claims)
	slices.Sort(loss.Entries)
	slices.Sort(loss.AddonData)

	named := slices.Concat(loss.Claims, loss.Volumes, loss.Backups, loss.Entries, loss.AddonData)
	if loss.Store || loss.Member || len(named) > 0 {
		return loss
	}

	return nil
}

// scheduledBackups matches the files that backup.Addon writes for a server.
func scheduledBackups(server string) *regexp.Regexp {
	return regexp.MustCompile(`^` + regexp.QuoteMeta(server) + `(-\d{8}T\d{6}Z\.backup|\.partial)$`)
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
