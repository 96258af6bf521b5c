//go:build linux

package main

import (
	_ "embed"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// What each pod requests.
const (
	podCPU    = 100
	podMemory = 128 << 20
)

// chartDeployment has the fields that a Helm chart of a web application usually writes.
//
//go:embed chart.json
var chartDeployment []byte

func minimalPod(app string) workload.Pod {
	return workload.Pod{
		Labels:    clusterparts.Labels{"app": app},
		Command:   []string{"/bin/web", "-port", "8080"},
		Ports:     []clusterparts.PodPort{{Name: "http", Port: 8080}},
		Requests:  map[string]int64{"cpu": podCPU, "memory": podMemory},
		Readiness: &workload.Probe{Period: time.Hour}, // all workers share the machine's cores
	}
}

// chartPod returns a pod that only a pretended worker can run, since its image and its Secret do not exist.
func chartPod(app string) (workload.Pod, error) {
	set, err := workload.FromManifest(chartDeployment)
	if err != nil {
		return workload.Pod{}, fmt.Errorf("reading the chart's Deployment: %w", err)
	}

	set.Pod.Labels["app"] = app
	return set.Pod, nil
}

// newPod returns the pod of the sets that fill the cluster.
func (s Settings) newPod(app string) (workload.Pod, error) {
	if s.Chart {
		return chartPod(app)
	}
	return minimalPod(app), nil
}
