package workload_test

import (
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A StatefulSet starts each pod when the one before it is ready.
func ExamplePlan() {
	in := workload.Input{Key: "default/db", Now: time.Now(), Set: workload.Set{
		Kind: workload.StatefulSet, Replicas: 2, Claims: []workload.Claim{{Name: "data"}},
	}}
	for in.Status.State != workload.Complete {
		changes, _ := workload.Plan(in)
		for _, pod := range changes.Create {
			fmt.Println(pod.Name, pod.Claims)
			pod.Status = workload.PodStatus{Node: "n1", Phase: workload.Running, Ready: true}
			in.Pods = append(in.Pods, pod)
		}
		in.Status = changes.Status
	}
	// Output:
	// db-0 [data-db-0]
	// db-1 [data-db-1]
}

func ExampleSet_Validate() {
	fmt.Println(workload.Set{Kind: workload.Job, Replicas: 3}.Validate())
	// Output: Job: replicas: applies only to [Deployment StatefulSet]
}

func ExampleAutoscale() {
	set := workload.Set{
		Replicas:  1,
		Autoscale: &workload.Autoscale{Max: 10, Targets: []workload.Target{{Metric: "queue", PerPod: 10}}},
	}
	readings := map[string]workload.Readings{"queue": {Set: new(35.0)}}
	changes, _ := workload.Plan(workload.Input{Key: "default/worker", Set: set, Readings: readings, Now: time.Now()})
	fmt.Println(len(changes.Create), "pods")
	// Output: 4 pods
}
