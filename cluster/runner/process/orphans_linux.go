package process

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

func killOrphans(node, dir string) (killed []string) {
	ownNamespace, _ := os.Readlink("/proc/self/ns/pid")
	for _, pid := range procfs.PIDs() {
		if session, _ := unix.Getsid(pid); session != pid {
			continue
		}

		// A node in a container may have the same name and the same path.
		if namespace, _ := os.Readlink(procfs.Path(pid, "ns/pid")); namespace != ownNamespace {
			continue
		}

		pod, container, group := identifyShim(pid, node, dir)
		if pod == "" {
			continue
		}

		record, err := readProcessRecord(filepath.Join(dir, pod, container))
		if err != nil || record != nil && record.Shim.PID == pid {
			continue
		}

		leaders := []int{pid}
		// The program may lead a session of its own.
		children, _ := os.ReadFile(procfs.Path(pid, "task/"+strconv.Itoa(pid)+"/children"))
		for _, word := range strings.Fields(string(children)) {
			if child, _ := strconv.Atoi(word); child > 1 {
				leaders = append(leaders, child)
			}
		}

		repeatUntilGone(func() bool { return killSessions(leaders) })
		repeatUntilGone(func() bool { return group.destroy() != nil })
		_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // after a Close and an Open it is this program's child
		if !slices.Contains(killed, pod) {
			killed = append(killed, pod)
		}
	}

	return killed
}

// identifyShim returns the name of the pod's directory, and the path of the container's within it, if the process is a
// shim of one of the node's pods. A shim holds its status file open. That shows where the directory is or was when it
// was deleted, and HOME where it was before it was moved.
func identifyShim(pid int, node, dir string) (pod, container string, group cgroup) {
	environ, _ := os.ReadFile(procfs.Path(pid, "environ")) // another user's is none of the node's
	env := strings.Split(string(environ), "\x00")
	if !slices.Contains(env, "NODE_NAME="+node) {
		return "", "", ""
	}

	parent, _ := filepath.EvalSymlinks(filepath.Dir(dir))
	for _, target := range procfs.OpenFiles(pid) {
		switch in, name := filepath.Split(strings.TrimSuffix(target, procfs.DeletedSuffix)); name {
		case "cgroup.kill":
			group = cgroup(filepath.Clean(in))
		case processStatusFile:
			in, within := filepath.Clean(in), ""
			if above := filepath.Dir(in); filepath.Base(above) == containersDir {
				in, within = filepath.Dir(above), filepath.Join(containersDir, filepath.Base(in))
			}

			name = filepath.Base(in)
			home := "HOME=" + filepath.Join(dir, name) + "/"
			if in == filepath.Join(parent, filepath.Base(dir), name) ||
				slices.ContainsFunc(env, func(entry string) bool { return strings.Contains(entry, home) }) {
				// It travels under another name.
				pod, container = name, within
			}
		}
	}

	return pod, container, group
}
