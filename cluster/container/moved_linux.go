package container

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/internal/bootid"
)

// moves is how the directories of containers differ from those that their next runs would get.
type moves struct {
	ofNode []string               // findings about directories that all pods share; they keep a Runtime from opening
	ofPods map[string][]string    // findings about single volumes, by the name of the pod's node
	copied []string               // the pods that ran in the original of the directory, before the machine restarted
	seen   map[string]fs.FileInfo // what was at each path that the findings depend on; nil for nothing
}

// checkNotMoved fails with ErrMoved if a directory that all pods share was moved under running containers.
func (m *linuxMachine) checkNotMoved() error {
	found, err := m.currentMoves()
	if err != nil {
		return err
	}

	for _, pod := range found.copied { // as from a backup of the machine
		m.cfg.Logger.Warn("the directory is a copy; if a pod ran on in the original, it has lost those writes",
			"pod", pod)
	}

	return movedError(slices.Clone(found.ofNode))
}

// findMoves asks the kernel, and not a record, so it holds for the containers of any version.
func (m *linuxMachine) findMoves() (*moves, error) {
	host, err := mountinfo.ReadOwn()
	if err != nil {
		return nil, fmt.Errorf("listing the machine's mounts: %w", err)
	}

	found := &moves{ofPods: map[string][]string{}, seen: map[string]fs.FileInfo{}}
	for _, run := range m.dir.ListUnfinished() {
		c := moveCheck{dir: m.dir, run: run, owner: readOwner(m.dir, run.Ref.Pod), host: host, mounts: run.Mounts()}
		switch {
		case len(c.mounts) > 0:
			c.compareMounts(found)
		case !run.IsCopy() || m.dir.WasStopped(run.Ref) || len(c.listVolumes()) == 0:
		case run.Plan.Boot == bootid.Read(): // its keeper may have killed it when the copy took the original's place
			found.ofNode = append(found.ofNode, c.podName()+" perhaps went on running after the directory was copied")
		default:
			found.copied = append(found.copied, c.owner.pod.Key())
		}
	}

	return found, nil
}

// note precedes the comparison of a path, so that a change during it is found the next time.
func (found *moves) note(path string) {
	if _, isNoted := found.seen[path]; !isNoted {
		found.seen[path], _ = os.Stat(path) // it may be missing
	}
}

// checkNodeDir is for a node whose directory was copied, while Config.Dir lies elsewhere and has stayed.
func (m *linuxMachine) checkNodeDir(nodeDir string) error {
	var findings []string
	for _, run := range m.dir.ListUnfinished() {
		owner := readOwner(m.dir, run.Ref.Pod)
		own := filepath.Join(nodeDir, "pods", filepath.Base(owner.dir))
		id, _ := os.ReadFile(filepath.Join(own, ownerFile)) // the pod may be another node's
		if string(id) == run.Ref.Pod && run.Lives() && !isSameFile(own, owner.dir) {
			findings = append(findings, fmt.Sprintf("pod %s runs from %s, not %s", owner.pod.Key(), owner.dir, own))
		}
	}

	return movedError(findings)
}

func movedError(findings []string) error {
	if len(findings) == 0 {
		return nil
	}

	slices.Sort(findings)
	return fmt.Errorf("%w:\n  %s", ErrMoved, strings.Join(slices.Compact(findings), "\n  "))
}

// moveCheck compares the directories of one run with those of the machine.
type moveCheck struct {
	dir          keeper.Dir
	run          keeper.Unfinished
	owner        podOwner
	host, mounts mountTable
}

func (c moveCheck) podName() string {
	if !c.owner.isKnown {
		return "a pod"
	}
	return "pod " + c.owner.pod.Key()
}

// listVolumes returns the indexes of the sources that hold data. The files of ConfigMaps and Secrets are made anew, and
// a CSI driver mounts its volume again.
func (c moveCheck) listVolumes() (indexes []int) {
	for i, source := range c.run.Plan.Sources {
		v, found := c.owner.pod.Volume(source.Name)
		isOfDriver := strings.Contains(source.Path, "csi/") && filepath.Base(source.Path) == "mount"
		if found && source.Path != "" && len(v.Files) == 0 && !isOfDriver && (v.HostPath == "" || mayHoldData(source)) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// mayHoldData is for a hostPath. Programs mount over the directories of the kernel and of /run as they please.
func mayHoldData(source keeper.Source) bool {
	isIn := func(dir string) bool { return isAtOrBelow(source.Path, dir) }
	return !source.ReadOnly && !slices.ContainsFunc([]string{"/dev", "/proc", "/sys", "/run", "/var/run"}, isIn)
}

func (c moveCheck) compareMounts(found *moves) {
	if _, isRemote := remotefs.Find(c.host, string(c.dir)); !isRemote {
		found.note(string(c.dir))
	}

	isCopy := c.isRunDirCopy()
	if isCopy {
		found.ofNode = append(found.ofNode, fmt.Sprintf("%s is a copy, and the containers run in the original", c.dir))
	}

	spec := readSpec(c.dir, c.run.Ref)
	for _, i := range c.listVolumes() {
		mount, isLocal := c.findMount(spec, i)
		if !isLocal {
			continue
		}

		source := c.run.Plan.Sources[i]
		v, _ := c.owner.pod.Volume(source.Name)
		isHostPath := v.HostPath != ""
		found.note(source.Path)

		// In a copy, the plan still has the paths of the original.
		if (!isCopy || isHostPath) && !c.hasMoved(source, mount, isHostPath) {
			continue
		}

		finding := fmt.Sprintf("%s has its volume %s in %s", c.podName(), source.Name, c.host.describe(placeOf(mount)))
		if node := c.owner.pod.Status.Node; isHostPath || !isCopy && !c.hasMovedWithAll(source.Path, mount) {
			found.ofPods[node] = append(found.ofPods[node], finding+", not in "+source.Path)
		} else {
			found.ofNode = append(found.ofNode, finding)
		}
	}
}

// hasMovedWithAll reports whether a volume has moved with the whole subdirectory of the node that it is in, such as
// that of all claims. That subdirectory is then missing, younger than the run, or on another disk.
func (c moveCheck) hasMovedWithAll(volume string, mount mountinfo.Mount) bool {
	nodeDir := filepath.Dir(filepath.Dir(c.owner.dir))
	within, isInNodeDir := strings.CutPrefix(volume, nodeDir+"/")
	if !isInNodeDir {
		return false
	}

	name, rest, _ := strings.Cut(within, "/")
	shared := filepath.Join(nodeDir, name)
	if rest == "" {
		return false
	}

	places := c.host.listPlaces(shared)
	if len(places) == 0 || c.run.IsOlderThan(shared) {
		return true
	}

	// A volume may have a disk of its own, but would not have that name there.
	return places[0].device != mount.Device && strings.Contains(placeOf(mount).path+"/", "/"+rest+"/") &&
		!isLink(volume)
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// isRunDirCopy stands for the writable layer and the log. It looks at a file such as /etc/hosts, which the container
// has from its run's directory.
func (c moveCheck) isRunDirCopy() bool {
	own := c.host.listPlaces(c.dir.Run(c.run.Ref))
	if len(own) == 0 {
		return c.run.IsCopy()
	}

	isElsewhere := false
	for _, mount := range c.mounts {
		has := placeOf(mount)
		if own[0].contains(has) && !has.isDeleted {
			return false
		}

		isOfRun := strings.HasSuffix(filepath.Dir(has.path), "/"+c.run.Ref.Pod+"/"+c.run.Ref.Run)
		isElsewhere = isElsewhere || isOfRun && !own[0].contains(has)
	}

	return isElsewhere || c.run.IsCopy()
}

// findMount returns the container's mount of a source, unless that is on a file server, which may hang.
func (c moveCheck) findMount(spec specs.Spec, index int) (mount mountinfo.Mount, found bool) {
	name := fmt.Sprint("/", keeper.MountsDir, "/", index)
	i := slices.IndexFunc(spec.Mounts, func(m specs.Mount) bool { return strings.HasSuffix(m.Source, name) })
	if _, isRemote := remotefs.Find(c.host, c.run.Plan.Sources[index].Path); i < 0 || isRemote {
		return mount, false
	}

	point := spec.Mounts[i].Destination
	if c.mounts.findAbove(point).Point != point && !c.isAtOrBelowRemote(point) {
		point = c.run.ResolveMountPoint(point)
	}

	mount = c.mounts.findAbove(point)
	return mount, point != "" && mount.Point == point && !c.isAtOrBelowRemote(point)
}

// isAtOrBelowRemote reports whether the way to a path of the container leads through a mount that may hang.
func (c moveCheck) isAtOrBelowRemote(path string) bool {
	return slices.ContainsFunc(c.mounts, func(m mountinfo.Mount) bool {
		return remotefs.IsRemote(m) && isAtOrBelow(path, m.Point)
	})
}

func (c moveCheck) hasMoved(source keeper.Source, mount mountinfo.Mount, isHostPath bool) bool {
	has := placeOf(mount)
	info, err := os.Stat(source.Path)

	// Other programs replace their sockets and files as a matter of course.
	if isHostPath && !c.run.IsDir(mount.Point) {
		return false
	}
	if isHostPath && (err != nil || !info.IsDir()) {
		return true
	}
	if err != nil {
		return !has.isDeleted && !isImageOf(source.Path, mount)
	}

	// Any mount will do, since a container can rename its mount points. It can also rename or remove the directory of
	// a subPath.
	places := c.host.listPlaces(source.Path)
	return len(places) > 0 && !slices.ContainsFunc(c.mounts, func(m mountinfo.Mount) bool {
		other := placeOf(m)
		if source.SubPath == "" {
			return other == places[0]
		}
		return slices.ContainsFunc(places, func(p place) bool { return p.contains(other) })
	})
}

// isImageOf reports whether a mount is that of a sized volume, whose data is at a path that the node has yet to mount.
func isImageOf(data string, mount mountinfo.Mount) bool {
	backing, _ := os.ReadFile("/sys/dev/block/" + mount.Device + "/loop/backing_file") // it may be no loop device
	return isSameFile(strings.TrimSuffix(string(backing), "\n"), filepath.Join(data, "../../image"))
}
