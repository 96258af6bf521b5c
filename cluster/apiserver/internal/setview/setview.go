// Package setview shows the rows of Tables.Manifests, Sets and Budgets as Kubernetes' workloads, autoscalers and
// disruption budgets, and their templates as ReplicaSets and ControllerRevisions.
package setview

import (
	"cmp"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Views are those of one server.
type Views struct {
	shared             []*kind // those that a Set can have
	withPods           []*kind
	statefulSets, jobs *kind
	events             *kube.Type
	revisions          revisionAdopter
}

// kind is one whose objects are rows.
type kind struct {
	*kube.Type
	table        state.Kind
	sets         *workload.Table[workload.Set] // nil unless a Set can have this kind
	statusPrefix string
	// describe returns the cluster's status in its Go type. conditions are all the types that it may have.
	describe   func(*source, *kube.Object) any
	conditions []string
	adopters   *kind         // of ReplicaSets: Deployments
	revisions  *templateView // of StatefulSets and DaemonSets: ControllerRevisions
	// admit writes an object that a set has planned. It is nil unless sets plan this kind.
	admit func(*raftstore.Tx, *kube.Change) error
}

// New gives the types their views.
func New(catalog kube.Catalog, tables *state.Tables) (_ *Views, err error) {
	deployments := &kind{
		Type:       catalog.Kind("apps", "Deployment"),
		describe:   describeDeployment,
		conditions: []string{"Available", "Progressing", replicaFailure, kube.ConditionTaken},
	}

	jobs := &kind{
		Type:       catalog.Kind("batch", "Job"),
		describe:   describeJob,
		conditions: []string{"Suspended", "SuccessCriteriaMet", "Complete", "FailureTarget", "Failed"},
	}

	autoscalers := &kind{
		Type:         catalog.Kind("autoscaling", "HorizontalPodAutoscaler"),
		statusPrefix: keys.Reports,
		describe:     describeAutoscaler,
		conditions:   []string{"AbleToScale", "ScalingActive", "ScalingLimited"},
	}

	budgets := &kind{
		Type:         catalog.Kind("policy", "PodDisruptionBudget"),
		statusPrefix: keys.Reports,
		describe:     describeBudget,
		conditions:   []string{"DisruptionAllowed"},
	}

	statefulSets := &kind{Type: catalog.Kind("apps", "StatefulSet"), describe: describeStatefulSet}
	daemonSets := &kind{Type: catalog.Kind("apps", "DaemonSet"), describe: describeDaemonSet}
	cronJobs := &kind{Type: catalog.Kind("batch", "CronJob"), describe: describeCronJob}

	replicaSets := &kind{
		Type:       catalog.Kind("apps", "ReplicaSet"),
		describe:   describeReplicaSet,
		conditions: []string{replicaFailure},
		adopters:   deployments,
	}

	controllers := &kind{
		Type:       catalog.Kind("", "ReplicationController"),
		describe:   describeReplicationController,
		conditions: []string{replicaFailure},
	}

	v := &Views{
		events:       catalog.Kind("", "Event"),
		statefulSets: statefulSets,
		jobs:         jobs,
		shared:       []*kind{deployments, statefulSets, daemonSets, jobs, cronJobs},
	}
	v.withPods = append([]*kind{replicaSets, controllers}, v.shared...)
	jobs.admit = v.admitJob

	for _, k := range v.shared {
		k.sets = tables.Sets
	}

	for _, k := range append([]*kind{autoscalers, budgets}, v.withPods...) {
		k.table, err = tables.Kind(k.Kind)
		if err != nil {
			return nil, err
		}

		k.statusPrefix = cmp.Or(k.statusPrefix, keys.Statuses)
		prefixes := k.prefixesBelow("", k.statusPrefix, storage.SidePrefix)
		k.View = &kube.View{
			Name:     k.table.Prefix,
			Prefixes: prefixes,
			Names:    storage.NamesBelow(prefixes...),
			Read:     k.readEntry,
			Write:    k.writeChange,
		}
	}

	catalog.Find("autoscaling", "v1", autoscalers.Plural).View = autoscalers.View
	addTemplates(replicaSets.Type, asReplicaSet, deployments)

	revisions := catalog.Kind("apps", "ControllerRevision")
	v.revisions = revisionAdopter{revisions, addTemplates(revisions, asControllerRevision, statefulSets, daemonSets)}
	statefulSets.revisions, daemonSets.revisions = &v.revisions.view, &v.revisions.view
	return v, nil
}

// prefixesBelow returns those of the kind's rows, within each of some others that are keyed by the store keys of rows.
func (k *kind) prefixesBelow(outer ...string) (all []string) {
	for _, prefix := range outer {
		all = append(all, prefix+k.table.Prefix)
		if k.sets != nil {
			all = append(all, prefix+k.sets.Prefix())
		}
	}
	return all
}

func (k *kind) hasPods() bool { return k.statusPrefix == keys.Statuses }

func (k *kind) isScalable() bool { return k.Subresources["scale"] != nil }

func (k *kind) templatePath() []string {
	path, _ := k.PodPath()
	return path
}
