package csi

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// shareMounts lets the mounts that a driver's container makes in a directory reach the node. Under systemd they do
// anyway. Elsewhere the directory is mounted on itself, as the kubelet does, and stays so.
func shareMounts(dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}

	mounts, err := listMounts()
	if err != nil {
		return err
	}

	mount := findMount(mounts, dir)
	if mount.isShared {
		return nil
	}

	if mount.point != dir {
		if err := unix.Mount(dir, dir, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
			return fmt.Errorf("mounting it on itself: %w", err)
		}
	}
	if err := unix.Mount("", dir, "", unix.MS_SHARED|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("making its mount shared: %w", err)
	}

	return nil
}

type mountEntry struct {
	point    string
	isShared bool
}

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// listMounts returns the mounts in the order of mountinfo.
func listMounts() (all []mountEntry, _ error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}

	const pointField, firstOptionalField = 4, 6
	isPeerGroup := func(field string) bool { return strings.HasPrefix(field, "shared:") }
	for line := range strings.Lines(string(text)) {
		own, _, _ := strings.Cut(line, " - ")
		if fields := strings.Fields(own); len(fields) >= firstOptionalField {
			all = append(all, mountEntry{
				point:    mountEscapes.Replace(fields[pointField]),
				isShared: slices.ContainsFunc(fields[firstOptionalField:], isPeerGroup),
			})
		}
	}

	return all, nil
}

// findMount returns the mount that has a directory. A later mount covers the earlier ones at and below its point.
func findMount(mounts []mountEntry, dir string) (found mountEntry) {
	for _, m := range mounts {
		isAbove := strings.HasPrefix(dir+"/", strings.TrimSuffix(m.point, "/")+"/")
		if isAbove && (m.point != "/" || len(found.point) <= 1) { // the root may be listed after what is mounted in it
			found = m
		}
	}
	return found
}

// detachBelow does not wait for the file systems, whose drivers have ended.
func detachBelow(dirs ...string) error {
	mounts, err := listMounts()
	if err != nil {
		return err
	}

	for _, m := range slices.Backward(mounts) {
		if !slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(m.point, dir+"/") }) {
			continue
		}

		// The end of one mount also ends its copies.
		err := unix.Unmount(m.point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			return &fs.PathError{Op: "unmount", Path: m.point, Err: err}
		}
	}

	return nil
}
