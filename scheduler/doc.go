// Package scheduler places pods on nodes. The scheduler packs the pods tightly, honors their constraints, never
// allocates more than a node has, and explains why a pod stays pending.
//
// The package has no I/O, clock or goroutines, and the same inputs give the same plan. To place pods, use a [State],
// which tracks nodes and pods as they change, and makes plans for them:
//
//	st, err := scheduler.New(scheduler.Config{})
//	…
//	err = st.SetNode(scheduler.Node{Name: "n1", Allocatable: scheduler.Resources{"cpu": 4000, "memory": 8 << 30}})
//	err = st.SetPod(scheduler.Pod{Namespace: "shop", Name: "web-0", Requests: scheduler.Resources{"cpu": 500}})
//	plan := st.Plan(nil, scheduler.PlanOptions{})  // all pending pods
//	plan.Bind                                      // which pod goes where
//	plan.Unplaced                                  // why the others stay pending
//	dropped, err := st.Commit(plan)
//
// To schedule continuously, use package [github.com/clusterparts/clusterparts/scheduler/loop], which follows watches of
// nodes and pods.
//
// Only a control loop of your own needs a [Queue], which decides which pod to try next. The Queue orders pods by
// priority, backs off after a failure, and retries an unschedulable pod when a change can help it, not on a timer.
//
// # Filtering and scoring
//
// A node is feasible if it passes all filters: cordon, taints, node selector and affinity, host ports, resources,
// volumes, topology spread, and pod affinity and anti-affinity. Each filter behaves as in kube-scheduler 1.37.
//
// Each feasible node gets a penalty: 100 for each PreferNoSchedule taint that the pod does not tolerate, the weight of
// each unmet preference, and for each matching pod in the node's domain the weight of a preferred anti-affinity, or 10
// for a soft spread. The lowest penalty wins. Ties go to the node with the least free resources (best fit), and then to
// the first node by name.
//
// [Config.Objective] replaces best fit with a strategy that spreads pods, balances resources, or packs whole and shared
// GPUs. [Config.Filter] and [Config.Score] add custom logic.
//
// Affinity terms can select namespaces by label; call [State.SetNamespace] to provide the labels.
//
// # Preemption, gangs and cluster changes
//
// An unschedulable pod may preempt pods of lower priority ([PlanOptions.Preempt], [Budget]). A [Gang] is placed all or
// nothing, within one rack if possible. A [Quota] limits a namespace. [State.Drain], [State.Consolidate] and
// [State.Rebalance] propose pods to move, [State.Provision] proposes nodes to add, and [State.Evictions] lists
// taint-based evictions. [State.Fork] returns a copy for what-if questions in constant time.
//
// # Invalid input
//
// An invalid pod that waits for a node is rejected. Nodes and bound pods exist anyway, so they count as far as they can
// be read; [Node.Unread] and [Pod.Unread] name the fields that were ignored.
//
// # Resources
//
// Resources are named amounts: "cpu" in millicores, "memory" and "ephemeral-storage" in bytes, "pods" and devices in
// units. Every pod uses one "pods" in addition to its requests. A node that does not list "pods" has no limit on the
// number of pods. Any other resource that a node does not list has the amount 0.
package scheduler
