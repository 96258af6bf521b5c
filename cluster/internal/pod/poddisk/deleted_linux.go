package poddisk

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// findDeleted returns the deleted files that a container's processes hold in its root, or in one of the volumes. A file
// may be listed more than once. Those of claims, of the machine and in memory are left out.
func findDeleted(ctx context.Context, pids []int, volumes []string) (found []deletedFile) {
	for _, pid := range pids {
		if ctx.Err() != nil {
			break
		}

		var places map[uint64]string // read only if it is needed
		for _, link := range listDeleted(pid) {
			f, stat, exists := inspectAt(unix.AT_FDCWD, link, 0)
			if !exists || f.names > 0 || f.isDir {
				continue
			}

			if places == nil {
				mounts, _ := mountinfo.Read(pid) // the process may have ended
				places = findPlaces(mounts, volumes)
			}
			if volume, isCounted := places[stat.Mnt_id]; isCounted {
				found = append(found, deletedFile{f, volume})
			}
		}
	}

	return found
}

// listDeleted returns the links in /proc to the files of a process whose names are gone. It touches none of the files.
func listDeleted(pid int) (links []string) {
	for descriptor, target := range procfs.OpenFiles(pid) {
		if strings.HasSuffix(target, procfs.DeletedSuffix) {
			links = append(links, descriptor)
		}
	}

	mappings, _ := os.ReadFile(procfs.Path(pid, "maps")) // the process may have ended
	for line := range strings.Lines(string(mappings)) {
		if !strings.HasSuffix(line, procfs.DeletedSuffix+"\n") {
			continue
		}

		// The link's name lacks the leading zeros.
		addresses, _, _ := strings.Cut(line, " ")
		start, end, _ := strings.Cut(addresses, "-")
		name := strings.TrimLeft(start, "0") + "-" + strings.TrimLeft(end, "0")
		links = append(links, procfs.Path(pid, "map_files/"+name))
	}

	return links
}

// findPlaces returns the volume of each mount that counts, or "" for the overlayfs that is the container's root, by the
// mount's ID. Another overlayfs is not the pod's: on a node that runs in a container, it has claims and hostPaths.
func findPlaces(mounts []mountinfo.Mount, volumes []string) map[uint64]string {
	places := map[uint64]string{}
	overlays, root := map[string][]uint64{}, "" // by device
	for _, m := range mounts {
		if m.Type == "overlay" {
			overlays[m.Device] = append(overlays[m.Device], m.ID)
		}
		if m.Point == "/" {
			root = m.Device
		}

		// Root is the path from the top of the file system. Its end is enough, since a volume's parent has a
		// random name.
		for _, dir := range volumes {
			end := "/" + filepath.Base(filepath.Dir(dir)) + "/" + filepath.Base(dir) + "/"
			if strings.Contains(m.Root+"/", end) {
				places[m.ID] = dir
			}
		}
	}

	for _, id := range overlays[root] {
		places[id] = ""
	}

	return places
}
