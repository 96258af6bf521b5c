package addonhost

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Node has the calls that the node itself answers.
type Node interface {
	// FetchNamespace adds the services of a namespace to a worker's share. The worker then also has routes to the pods
	// of those services, whether or not the worker has a pod in the namespace. A worker keeps the last 512 namespaces
	// that it has fetched, also across restarts.
	//
	// FetchNamespace waits until the worker's data planes have the services, or the attempt has failed; so repeat the
	// call from time to time. FetchNamespace returns at once on a server, on a worker that has fetched the namespace,
	// and on a worker without a server. The only error is ctx's.
	FetchNamespace(ctx context.Context, namespace string) error

	// SetCSIDrivers replaces the CSI drivers that the node reports as registered with it. The node then updates its
	// row. The addon of package cluster/csi calls SetCSIDrivers. Errors: joined *clusterparts.FieldErrors.
	SetCSIDrivers(drivers []state.NodeDriver) error

	// SetWithheld says how much of a resource the node has beyond what it offers, such as its unhealthy devices: see
	// NodeAttributes.Withheld. The amount is in the units of workload.Pod.Requests, and 0 by default. The node then
	// updates its row. The error is a *clusterparts.FieldError.
	SetWithheld(resource string, amount int64) error

	// HaltPods stops pods of this node with their hooks and grace periods, for maintenance of the machine, and returns
	// when they have exited. It needs no quorum. The pods keep their placements and their files, and start again when
	// resume is called or the node is opened again. A Job's pod with Restart Never must not run twice, and fails
	// instead.
	//
	// chosen selects the pods, also among those that arrive before resume; nil selects all. It is called concurrently,
	// and must not block, modify the pod or call the node. A panic in chosen is logged, and selects nothing. resume
	// may be called any number of times.
	//
	// Errors: ctx's error, and the reason why the node stopped. After an error, no pod stays halted.
	HaltPods(ctx context.Context, chosen func(*workload.Pod) bool) (resume func(), err error)

	// PlacedPods returns the keys of the pods that are placed on this node, as far as the node knows. It needs no
	// server. The keys of unfinished pods are sorted. A finished pod counts until it is deleted, and the pod that has
	// ended last comes first. The caller may modify the results.
	PlacedPods() (unfinished, finished []string)

	// DescribeDrain says what the drain of a node waits for, or returns "". For this server's own name, it also tells
	// if its leave waits for that of another server. A worker knows only its own drain.
	DescribeDrain(ctx context.Context, node string) (string, error)

	// ListScratchPods returns the sorted keys of the pods whose empty or ephemeral volumes are deleted if a node is
	// drained, or if it leaves. A worker knows only its own pods.
	ListScratchPods(ctx context.Context, node string, isLeaving bool) ([]string, error)

	// MeasureSpareDisk returns how many bytes may be written below dir while the node stays clear of the condition
	// DiskPressure. The result is negative if the disk is too full already, and huge if its size is unknown.
	MeasureSpareDisk(dir string) int64
}
