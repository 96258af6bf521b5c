package poddir

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// Tenant is a running process of a pod that has another user than the node.
type Tenant struct {
	access.User
	PID int // 0 on other systems than Linux
}

// Tenants returns those of the process runner, by the name of the pod's directory. Unlike ListProcesses it needs no
// right to look into a process.
func (r Root) Tenants() map[string][]Tenant {
	listChildren := sync.OnceValue(func() map[int][]int {
		children := map[int][]int{}
		for _, pid := range procfs.PIDs() {
			parent := procfs.ReadStat(pid).Parent
			children[parent] = append(children[parent], pid)
		}
		return children
	})

	tenants := map[string][]Tenant{}
	for _, dirs := range []string{"*/", "*/" + ContainersDir + "/*/"} {
		records, _ := fs.Glob(os.DirFS(string(r)), dirs+processRecordFile) // the pattern is valid
		for _, name := range records {
			pod, _, _ := strings.Cut(name, "/")
			if runtime.GOOS != "linux" {
				tenants[pod] = r.declaredTenants(pod)
				continue
			}

			var record struct{ Shim, Main struct{ PID int } }
			data, err := os.ReadFile(filepath.Join(string(r), name))
			if err != nil || json.Unmarshal(data, &record) != nil {
				continue
			}

			// The pids may be those of other processes by now. These would not be parent and child.
			if record.Shim.PID > 0 && procfs.ReadStat(record.Main.PID).Parent == record.Shim.PID {
				tenants[pod] = append(tenants[pod], findTenants(record.Main.PID, listChildren())...)
			}
		}
	}

	return tenants
}

// findTenants includes the descendants of a process, since a program may change its user by itself.
func findTenants(pid int, children map[int][]int) (tenants []Tenant) {
	t := Tenant{User: access.User{UID: uint32(os.Geteuid())}, PID: pid}
	status, _ := os.ReadFile(procfs.Path(pid, "status")) // it may have exited
	for line := range strings.Lines(string(status)) {
		var realID uint32
		_, _ = fmt.Sscanf(line, "Uid: %d %d", &realID, &t.UID) // only one line matches each
		_, _ = fmt.Sscanf(line, "Gid: %d %d", &realID, &t.GID)
	}

	if t.UID != uint32(os.Geteuid()) {
		tenants = append(tenants, t)
	}

	own := children[pid]
	delete(children, pid) // the list was not made in one moment, so a reused pid could make a cycle
	for _, child := range own {
		tenants = append(tenants, findTenants(child, children)...)
	}

	return tenants
}

// declaredTenants goes by the record of the pod.
func (r Root) declaredTenants(pod string) (tenants []Tenant) {
	p, _ := ReadRecord(r.Of(pod))
	for _, c := range p.AllContainers() {
		if s := c.Security; s.User != nil && *s.User != os.Geteuid() {
			user := access.User{UID: uint32(*s.User), GID: access.PrimaryGroup(*s.User)}
			if s.Group != nil {
				user.GID = uint32(*s.Group)
			}
			tenants = append(tenants, Tenant{User: user})
		}
	}
	return tenants
}
