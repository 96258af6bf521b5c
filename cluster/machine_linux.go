package cluster

import (
	"runtime"
	"syscall"

	"github.com/clusterparts/clusterparts/scheduler"
)

func machineResources() scheduler.Resources {
	resources := scheduler.Resources{"cpu": 1000 * int64(runtime.NumCPU())}
	if info := new(syscall.Sysinfo_t); syscall.Sysinfo(info) == nil {
		resources["memory"] = int64(info.Totalram) * int64(info.Unit)
	}
	return resources
}
