package apiserver

import (
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/bare"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/nodeview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podsecurity"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (w *wiring) wirePods() error {
	if w.hasPodRows() {
		w.wirePodRows()
	} else {
		bare.StorePods(w.types)
	}

	if w.runs.Pods {
		w.types.Kind("", "Node").View = nodeview.New(w.node.Nodes, w.node.CheckLoss)
	} else {
		bare.ServeBindings(w.registry, w.types)
	}

	// The cluster's own evictions need both its nodes and its rows of budgets.
	if !w.runs.Pods || !w.runs.Sets {
		bare.ServeEvictions(w.registry, w.types)
	}

	w.wirePodAdmission()
	return nil
}

func (w *wiring) wirePodRows() {
	owners := map[string]schema.GroupVersionKind{}
	for _, k := range w.cfg.Kinds {
		if k.rows != nil {
			owners[k.rows.Prefix] = k.namedType().GroupVersionKind
		}
	}

	w.pods = podview.Attach(w.types, w.registry, w.node.Store, w.node.Pods, owners)
	if !w.mode.IsBare() {
		podview.AllowProcesses(w.types, w.registry.Store)
	}
	if !w.runs.Pods {
		w.pods.BelieveClients(w.node.Store)
	}
}

func (w *wiring) wirePodAdmission() {
	classes := podview.NewClasses(w.types, w.registry.Store)
	w.addMutation("Priority", classes.AdmitPriority)
	w.addMutation("RuntimeClass", classes.AdmitRuntime)

	// Only a real cluster has sets whose pods pass no admission.
	admitsPods := func(*raftstore.Tx, *kube.Change) bool { return true }
	if !w.mode.IsBare() {
		admitsPods = setview.AdmitsPods
		w.addMutation("Priority", classes.AdmitTemplate)
	}

	if w.mode.HasPlugin("PodSecurity") {
		podsecurity.Install(w.registry, w.types, admitsPods)
	}
}
