package nodeview

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/state"
)

const annotationNodeIDs = "csi.volume.kubernetes.io/nodeid"

// annotateNodeIDs shows the names that the registered CSI drivers have for a node.
func annotateNodeIDs(meta *metav1.ObjectMeta, drivers []state.NodeDriver) {
	delete(meta.Annotations, annotationNodeIDs) // an update has copied it into the side row
	if len(drivers) == 0 {
		return
	}

	ids := map[string]any{}
	for _, d := range drivers {
		ids[d.Name] = d.NodeID
	}

	metav1.SetMetaDataAnnotation(meta, annotationNodeIDs, string(kube.Encode(ids)))
}
