package apiserver

import (
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/nodeview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
)

func (w *wiring) wirePods() error {
	podview.Attach(w.types, w.registry, w.node.Store, w.node.Pods)
	w.registry.Validate = append(w.registry.Validate, podview.WarnOfSelectors)
	w.types.Kind("", "Node").View = nodeview.New(w.node.Nodes)
	return nil
}
