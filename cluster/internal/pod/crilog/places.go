package crilog

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
)

// A log is published in a directory such as /var/log, which other nodes and kubelets may use too. So each side names
// the other. The node's directory of the pod has a link, which is made first and removed last. The published directory
// has its owner, in case a program that knows no such link has removed the pod.
const (
	podsDir  = "pods"
	linksDir = "containers"

	publishedLink = "pod.logs"      // in the node's directory of a pod
	ownerFile     = ".owner"        // in its published directory
	madeFile      = ".clusterparts" // in podsDir, if a node has made that

	maxName = 255 // bytes, in a directory
)

// Owner is whose a published directory is.
type Owner struct {
	Node   string `json:"node"`
	PodDir string `json:"podDir"` // the node's directory of the pod, as an absolute path
}

func readOwner(published string) (owner Owner, found bool) {
	data, err := os.ReadFile(filepath.Join(published, ownerFile))
	_ = json.Unmarshal(data, &owner) // a crash of the machine may have emptied it
	return owner, err == nil
}

// Container names the log of a container.
type Container struct {
	Namespace, Pod, UID, Name string
	Restarts                  int
}

// shortenBetween returns the name of a file, in which only the pod's name can be too long.
func shortenBetween(prefix, pod, suffix string) string {
	room := max(maxName-len(prefix)-len(suffix), 0)
	return prefix + pod[:min(len(pod), room)] + suffix
}

func (c Container) podDirName() string { return shortenBetween(c.Namespace+"_", c.Pod, "_"+c.UID) }

func (c Container) linkName() string {
	id := containerid.Of(c.UID, c.Name, c.Restarts)
	return shortenBetween("", c.Pod, "_"+c.Namespace+"_"+c.Name+"-"+id+".log")
}

// PodsDir returns the directory below root that has the files. It may be on another disk than root.
func PodsDir(root string) string { return filepath.Join(root, podsDir) }

// PrepareRoot makes the two directories that shippers mount and watch.
func PrepareRoot(root string) error {
	if err := os.MkdirAll(filepath.Join(root, linksDir), 0o755); err != nil {
		return err
	}

	err := os.Mkdir(PodsDir(root), 0o755)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}

	return os.WriteFile(filepath.Join(root, podsDir, madeFile), nil, 0o644)
}

// RemoveRootIfEmpty undoes PrepareRoot, unless another program has made the directories, or something is in them.
func RemoveRootIfEmpty(root string) {
	pods := PodsDir(root)
	entries, _ := os.ReadDir(pods)
	if len(entries) != 1 || entries[0].Name() != madeFile {
		return
	}

	_ = os.Remove(filepath.Join(root, linksDir))
	_ = os.Remove(filepath.Join(pods, madeFile))
	_ = os.Remove(pods)
}

// PublishedDir returns the directory with the published logs of a pod, or "" if it has none. podDir is the node's
// directory of the pod.
func PublishedDir(podDir string) string {
	published, _ := os.Readlink(filepath.Join(podDir, publishedLink))
	return published
}

// Publish makes the directory of a container's log below root, and returns its path. A pod stays below the root of its
// first container.
func Publish(root string, owner Owner, c Container) (dir string, _ error) {
	published := PublishedDir(owner.PodDir)
	if published == "" {
		published = filepath.Join(root, podsDir, c.podDirName())
		err := os.Symlink(published, filepath.Join(owner.PodDir, publishedLink))
		if err != nil && !errors.Is(err, fs.ErrExist) { // the pod's containers start side by side
			return "", err
		}
	}

	t := Target{Dir: filepath.Join(published, c.Name), Owner: owner}
	return t.Dir, t.makePublishedDir()
}

func (t Target) makePublishedDir() error {
	published := filepath.Dir(t.Dir)
	if owner, _ := readOwner(published); owner != t.Owner {
		if err := claim(published, t.Owner); err != nil {
			return err
		}
	}

	return os.MkdirAll(t.Dir, 0o755)
}

func claim(published string, owner Owner) error {
	if isAnothers(published, owner.PodDir) {
		return fmt.Errorf("%s belongs to another node", published)
	}

	if err := PrepareRoot(rootOf(published)); err != nil {
		return err
	}
	if err := os.MkdirAll(published, 0o755); err != nil {
		return err
	}

	// The pod's containers may write this at the same time, and write the same.
	data, _ := json.Marshal(owner) // plain fields
	return os.WriteFile(filepath.Join(published, ownerFile), data, 0o644)
}

func rootOf(published string) string { return filepath.Dir(filepath.Dir(published)) }

// isAnothers tells a copy of the node's directory, whose original still has the pod, from a directory that was moved.
func isAnothers(published, podDir string) bool {
	owner, _ := readOwner(published)
	if owner.PodDir == "" || PublishedDir(owner.PodDir) != published {
		return false
	}

	theirs, theirErr := os.Stat(owner.PodDir)
	ours, ourErr := os.Stat(podDir)
	return theirErr == nil && (ourErr != nil || !os.SameFile(theirs, ours))
}

// Disown lets a copy of the node's directory of a pod take over the published logs.
func Disown(podDir string) error {
	return ignoreMissing(os.Remove(filepath.Join(podDir, publishedLink)))
}

// Link gives a published run its link, by which shippers find it. As with a kubelet, the run before keeps its link, and
// earlier ones lose theirs.
func (t Target) Link(c Container) error {
	links := filepath.Join(rootOf(filepath.Dir(t.Dir)), linksDir)
	link := filepath.Join(links, c.linkName())
	if target, _ := os.Readlink(link); target == t.current() {
		return nil
	}

	if err := os.MkdirAll(links, 0o755); err != nil {
		return err
	}

	if LastRun(t.Dir) < 0 { // the first start is spared the search
		return os.Symlink(t.current(), link)
	}

	// If the count of restarts has gone back, the run has a link of another name, and the run before has this one. A
	// second link would make shippers read the file twice.
	previous, hasLink := t.path(fileName{run: t.Run - 1}), false
	err := removeLinks(links, c.Namespace, func(target string) bool {
		hasLink = hasLink || target == t.current()
		return filepath.Dir(target) == t.Dir && target != previous && target != t.current()
	})
	if err != nil || hasLink {
		return err
	}

	if err := ignoreMissing(os.Remove(link)); err != nil {
		return err
	}

	return os.Symlink(t.current(), link)
}

func removeLinks(links, namespace string, isSurplus func(target string) bool) error {
	entries, err := os.ReadDir(links)
	if err != nil {
		return ignoreMissing(err)
	}

	for _, entry := range entries {
		if !strings.Contains(entry.Name(), "_"+namespace+"_") {
			continue
		}

		link := filepath.Join(links, entry.Name())
		if target, err := os.Readlink(link); err == nil && isSurplus(target) {
			if err := ignoreMissing(os.Remove(link)); err != nil {
				return err
			}
		}
	}

	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Unpublish removes the published logs of a pod, if it has any. Call it before the node's directory of the pod is
// removed.
func Unpublish(podDir string) error {
	published := PublishedDir(podDir)
	if published == "" || isAnothers(published, podDir) {
		return nil
	}
	return removePublished(published)
}

// removePublished can be interrupted at any point, since the owner goes last. A directory without an owner is removed
// only if it is empty.
func removePublished(published string) error {
	if _, hasOwner := readOwner(published); !hasOwner {
		if err := ignoreMissing(os.Remove(published)); err != nil {
			return err
		}
	}

	namespace, _, _ := strings.Cut(filepath.Base(published), "_")
	err := removeLinks(filepath.Join(rootOf(published), linksDir), namespace, func(target string) bool {
		return filepath.Dir(filepath.Dir(target)) == published
	})
	if err != nil {
		return err
	}

	entries, err := os.ReadDir(published)
	if err != nil {
		return ignoreMissing(err)
	}

	for _, entry := range entries {
		if entry.Name() != ownerFile {
			if err := os.RemoveAll(filepath.Join(published, entry.Name())); err != nil {
				return err
			}
		}
	}

	if err := ignoreMissing(os.Remove(filepath.Join(published, ownerFile))); err != nil {
		return err
	}

	return ignoreMissing(os.Remove(published))
}

// Sweep removes the logs below root that a node has published for pods that it no longer has. podDirs has the node's
// directories of pods, and is an absolute path. Sweep may run while the node starts pods.
func Sweep(root, node, podDirs string) error {
	entries, err := os.ReadDir(PodsDir(root))
	errs := []error{ignoreMissing(err)}
	for _, entry := range entries {
		published := filepath.Join(root, podsDir, entry.Name())
		owner, _ := readOwner(published)
		if owner.Node == node && filepath.Dir(owner.PodDir) == podDirs && !isLinkedFrom(owner.PodDir, published) {
			errs = append(errs, removePublished(published))
		}
	}

	return errors.Join(errs...)
}

// isLinkedFrom does not depend on how the root is spelled.
func isLinkedFrom(podDir, published string) bool {
	return filepath.Base(PublishedDir(podDir)) == filepath.Base(published)
}
