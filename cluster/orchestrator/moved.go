package orchestrator

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// Of a node's directory and its copy on the same machine, only the one with the latest files may run. The first start
// of the copy compares the two, and gives the original a successorLink. A copy whose original is out of reach, such as
// a backup, starts as it is.

// useNote is the content of useFile.
type useNote struct {
	ID    string `json:"id"`    // the same in all copies
	Dir   string `json:"dir"`   // where it was last used, without links
	Count int    `json:"count"` // grows when the node starts or ends, and when its containers are stopped
}

// readUse returns the zero value if there is no note.
func readUse(dir string) (note useNote) {
	data, _ := os.ReadFile(filepath.Join(dir, useFile))
	_ = json.Unmarshal(data, &note) // a power cut may have emptied it
	return note
}

// countUse only logs a failure, since a full disk must not keep a node from starting or stopping.
func countUse(dir string, log *slog.Logger) {
	last := readUse(dir)
	note := useNote{ID: cmp.Or(last.ID, rand.Text()), Dir: resolveLinks(dir), Count: last.Count + 1}
	data, _ := json.Marshal(note) // plain fields

	file := filepath.Join(dir, useFile)
	if err := atomicfile.Write(file, data); err != nil {
		log.Warn("the use of the node's directory is not recorded", "error", err)
		return
	}
	addSampleMetadata(file)
}

func resolveLinks(path string) string {
	resolved, _ := filepath.EvalSymlinks(path)
	return cmp.Or(resolved, path)
}

func readSuccessor(dir string) string {
	successor, _ := os.Readlink(filepath.Join(dir, successorLink))
	return successor
}

// globIn is filepath.Glob for a directory whose name may have special characters.
func globIn(dir, pattern string) (paths []string) {
	names, _ := fs.Glob(os.DirFS(dir), pattern) // the patterns are valid
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// isOtherDir reports whether both directories exist, and are not the same.
func isOtherDir(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && !os.SameFile(first, second)
}

func areCopies(a, b string) bool {
	id := readUse(a).ID
	return id != "" && id == readUse(b).ID && isOtherDir(a, b)
}

// findOriginal returns the other path at which a copy was last used, if the original is still there, or else "".
func findOriginal(dir string) string {
	if note := readUse(dir); note.ID != "" {
		if areCopies(dir, note.Dir) {
			return note.Dir
		}
		return ""
	}

	// Without a note: each pod of the container runner has a link to DIR/pods/POD/FILE, which has the pod's ID.
	// stored: v0.4.0
	for _, link := range globIn(dir, containersDir+"/pods/*/owner") {
		file, _ := os.Readlink(link)
		id, _ := os.ReadFile(file)
		original := filepath.Join(file, "../../..")
		if string(id) == filepath.Base(filepath.Dir(link)) && isOtherDir(dir, original) {
			return original
		}
	}

	return ""
}

// visitOriginals also finds an original that the mount of its copy hides. name is for messages.
func visitOriginals(dir string, visit func(path, name string) error) error {
	if original := findOriginal(dir); original != "" {
		if err := visit(original, original); err != nil {
			return err
		}
	}

	for hidden := range listHiddenDirs(resolveLinks(dir)) {
		if areCopies(dir, hidden) && readSuccessor(hidden) == "" {
			return visit(hidden, "the directory below its mount")
		}
	}

	return nil
}

// isUnusedCopy reports whether a directory has yet to take its original's place.
func isUnusedCopy(dir string) (isCopy bool) {
	_ = visitOriginals(dir, func(string, string) error {
		isCopy = true
		return nil
	})
	return isCopy
}

func checkNotSuperseded(s *settings) error {
	successor := readSuccessor(s.Dir)
	if successor == "" {
		return nil
	}

	where, cure := successor, "Correct the setting dir"
	if successor == resolveLinks(s.Dir) {
		where, cure = "a disk that was mounted there", "Mount that disk"
	}

	return fmt.Errorf("%s is out of date, since the node has moved to %s. %s. If the newer files are lost, remove %s",
		s.Dir, where, cure, s.path(successorLink))
}

// takeOverFromOriginal precedes the opening of the cluster's node.
func (n *Node) takeOverFromOriginal() error {
	s := n.settings
	err := visitOriginals(s.Dir, func(original, name string) error {
		if flaw := findFlawOfCopy(s.Dir, original); flaw != "" {
			return fmt.Errorf("%s is a copy of %s, %s.\n%s\nTo start with this copy as it is, remove %s",
				s.Dir, name, flaw, n.program.adviseCopyingAgain(), s.path(useFile))
		}

		if err := supersede(original, s); err != nil { // its disk may take no writes
			n.log.Warn("the original of the node's directory is not marked as out of date; rename or remove it",
				"original", name, "error", err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	// The Secrets in memory are filed under the directory's path, so a rename leaves them behind.
	if last := readUse(s.Dir).Dir; last != "" {
		if _, err := os.Stat(last); errors.Is(err, fs.ErrNotExist) {
			_ = podfiles.RemoveSecrets(poddir.Root(filepath.Join(last, "pods"))) // else they go with the next reboot
		}
	}

	countUse(s.Dir, n.log)
	n.closers = append(n.closers, func() error {
		countUse(s.Dir, n.log)
		return nil
	})

	return nil
}

// supersede also hands the pods' published logs over.
func supersede(original string, s *settings) error {
	var errs []error
	for _, pod := range globIn(original, "pods/*_*") {
		errs = append(errs, crilog.Disown(pod))
	}

	if readSuccessor(original) == "" {
		errs = append(errs, os.Symlink(resolveLinks(s.Dir), filepath.Join(original, successorLink)))
	}

	return errors.Join(errs...)
}

func (p *program) adviseCopyingAgain() string {
	return fmt.Sprintf(`Keep the original, which has the latest files of the pods. If a mount hides it, unmount that. `+
		`Run "%s stop", copy the files again with "cp -a" into an empty directory, and start the node. `+
		`If the node has already run in the copy, copy only the volumes. `+
		`See "A node refuses a copy of its directory" in cluster/orchestrator/docs/runbooks.md.`, p.Name)
}
