package apiserver

import (
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/nodeview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podsecurity"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
)

func (w *wiring) wirePods() error {
	owners := map[string]schema.GroupVersionKind{}
	for _, k := range w.cfg.Kinds {
		if k.rows != nil {
			owners[k.rows.Prefix] = k.namedType().GroupVersionKind
		}
	}

	w.pods = podview.Attach(w.types, w.registry, w.node.Store, w.node.Pods, owners)
	podview.AllowProcesses(w.types, w.registry.Store)
	podsecurity.Install(w.registry, w.types, setview.AdmitsPods)
	w.types.Kind("", "Node").View = nodeview.New(w.node.Nodes)
	return nil
}
