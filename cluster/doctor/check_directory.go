package doctor

import (
	"errors"
	"fmt"
	"os"
)

// The values of facts.fileSystem that a check tells apart. Each other one cannot be the upper layer of an overlay.
const (
	readOnlySystem = "read-only"
	zfsSystem      = "ZFS"
	fuseSystem     = "FUSE"
	tmpfsSystem    = "tmpfs"
)

func (e exam) checkDirectory() []Finding {
	dir := e.Node.Dir
	advice := "Mount a local disk with ext4 or XFS there, or choose another directory with cluster.Config.Dir."
	if e.hasJoined { // in an empty directory, the node would have lost its data
		advice = "Stop the node and its containers. Mend the file system, or move the directory with all its files."
	}

	finding := newFinding(OK, "%s is on a file system that will do.", dir)
	switch {
	case e.dirErr != nil:
		finding = newFinding(Unchecked, "The file system of %s is unknown: %v.", dir, e.dirErr)
	case e.fileSystem == readOnlySystem:
		finding = newFinding(Problem, "%s is on a read-only file system.", dir)
	case e.fileSystem == tmpfsSystem:
		finding = newFinding(Warning, "%s is on tmpfs, so a reboot deletes the node's data.", dir)
	case e.fileSystem == "" || !e.Containers:
	case e.fileSystem == fuseSystem:
		finding = newFinding(Warning, "%s is on FUSE. Few such file systems can hold the layers of containers.", dir)
	case e.fileSystem == zfsSystem:
		finding = describeZFS(dir, e.zfsVersion)
	default:
		finding = newFinding(Problem, "%s is on %s, which cannot hold the layers of containers.", dir, e.fileSystem)
	}

	if finding.Severity >= Warning {
		finding.Advice = advice
	}

	return append([]Finding{finding}, e.checkDiskLimits()...)
}

func (e exam) checkDiskLimits() []Finding {
	switch {
	case !e.Containers || e.limitsErr == nil:
		return nil
	case errors.Is(e.limitsErr, os.ErrPermission):
		return []Finding{newFinding(Unchecked, "Only root can try loop devices.")}
	}

	const text = "A sandbox, or another pod that keeps its files, can exceed its limit and fill the disk: %v."
	return []Finding{newFinding(Warning, text, e.limitsErr).
		withAdvice("Load the module loop and install e2fsprogs, or mount %s with project quotas.", e.Node.Dir)}
}

func describeZFS(dir, version string) Finding {
	const rule = "ZFS can hold the layers of containers only from version 2.2 on"

	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)

	switch {
	case err != nil:
		return newFinding(Warning, "%s is on ZFS of an unknown version. %s.", dir, rule)
	case major < 2 || major == 2 && minor < 2:
		return newFinding(Problem, "%s is on ZFS %d.%d. %s.", dir, major, minor, rule)
	}

	return newFinding(OK, "%s is on ZFS %d.%d, which will do.", dir, major, minor)
}
