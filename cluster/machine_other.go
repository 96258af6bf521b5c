//go:build !linux

package cluster

import (
	"runtime"

	"github.com/clusterparts/clusterparts/scheduler"
)

func machineResources() scheduler.Resources {
	return scheduler.Resources{"cpu": 1000 * int64(runtime.NumCPU())}
}
