package bare

import (
	"cmp"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// StoreNodes lets a client write podCIDR or podCIDRs. If the two disagree, podCIDR holds.
func StoreNodes(types kube.Catalog) {
	addPreparation(types.Kind("", "Node"), func(_ *kube.Change, _, node *corev1.Node) {
		s := &node.Spec
		if len(s.PodCIDRs) > 0 {
			s.PodCIDR = cmp.Or(s.PodCIDR, s.PodCIDRs[0])
		}
		if s.PodCIDR != "" && (len(s.PodCIDRs) == 0 || s.PodCIDRs[0] != s.PodCIDR) {
			s.PodCIDRs = []string{s.PodCIDR}
		}
	})
}
