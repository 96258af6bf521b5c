package podfiles

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
)

// CloseDirs is called before a node starts any pod. It closes the directories of pods, Secrets and claims to all users
// but those of the processes that are running, whichever release has made the directories and started the processes.
func CloseDirs(pods poddir.Root, runsImages bool) error {
	var errs []error
	note := func(err error) {
		if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}

	tenants := pods.Tenants()
	entries, _ := os.ReadDir(string(pods)) // there may be none
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}

		dir, users := pods.Of(entry.Name()), usersOf(tenants[entry.Name()])
		note(access.Close(dir, users...))
		if info, err := os.Lstat(memoryDirOf(dir)); err == nil && info.IsDir() && isOwn(info) {
			note(access.Close(memoryDirOf(dir), users...))
		}
	}

	nodeDir := filepath.Dir(string(pods))
	entries, _ = os.ReadDir(filepath.Join(nodeDir, access.NFSDir))
	for _, entry := range entries {
		var owner struct{ Pod string }
		dir := filepath.Join(nodeDir, access.NFSDir, entry.Name())
		data, _ := os.ReadFile(filepath.Join(dir, "pod.json")) // the addon writes it before it mounts anything
		if json.Unmarshal(data, &owner) == nil {
			note(access.Close(dir, usersOf(tenants[poddir.Name(owner.Pod)])...))
		}
	}

	for _, name := range access.SharedDirs() {
		shared := filepath.Join(nodeDir, name)
		var admitted []poddir.Tenant
		for pod, own := range tenants {
			if len(entriesOf(pods, pod, shared)) > 0 {
				admitted = append(admitted, slices.DeleteFunc(slices.Clone(own), hasOwnView(shared))...)
			}
		}

		note(access.Close(shared, usersOf(admitted)...))
		if len(admitted) == 0 {
			continue
		}

		// The users of containers rely on the mode of a claim's directory.
		if !runsImages || name != "claims" {
			note(access.CloseEntries(shared, sharingOf(pods, tenants, shared)))
		}
	}

	return errors.Join(errs...)
}

func usersOf(tenants []poddir.Tenant) (users []access.User) {
	for _, t := range tenants {
		if !slices.Contains(users, t.User) {
			users = append(users, t.User)
		}
	}
	return users
}

// hasOwnView tells the processes whose mount namespace has another directory in the place of dir.
func hasOwnView(dir string) func(poddir.Tenant) bool {
	return func(t poddir.Tenant) bool {
		ours, ourErr := os.Stat(dir)
		theirs, theirErr := os.Stat(procfs.Path(t.PID, "root") + dir)
		return ourErr == nil && theirErr == nil && !os.SameFile(ours, theirs)
	}
}

// sharingOf returns the users of each entry of a shared directory.
func sharingOf(pods poddir.Root, tenants map[string][]poddir.Tenant, shared string) map[string][]access.User {
	sharing := map[string][]access.User{}
	for pod, own := range tenants {
		for _, entry := range entriesOf(pods, pod, shared) {
			sharing[entry] = append(sharing[entry], usersOf(own)...)
		}
	}
	return sharing
}

// entriesOf returns the entries of a shared directory that a pod may use: those that are named for its claims, and the
// volumes that note the pod as a user.
func entriesOf(pods poddir.Root, pod, shared string) (dirs []string) {
	p, _ := poddir.ReadRecord(pods.Of(pod))
	for _, claim := range p.Claims {
		dirs = append(dirs, filepath.Join(shared, poddir.Name(p.Namespace+"/"+claim)))
	}

	for _, users := range []string{"*/users/", "*/pods/"} {
		notes, _ := fs.Glob(os.DirFS(shared), users+pod) // no name of a pod has a special character
		for _, note := range notes {
			if filepath.Base(shared) != "claims" { // there the files are a pod's
				dirs = append(dirs, filepath.Join(shared, filepath.Dir(filepath.Dir(note))))
			}
		}
	}

	return dirs
}
