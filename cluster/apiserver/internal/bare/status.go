package bare

import "github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"

// WidenStatus lets the subresource "status" of Kubernetes' older kinds write finalizers and owners. Controllers of load
// balancers add their finalizer that way. On a cluster, the right to report a status must not delete an object or
// hold it.
func WidenStatus(types kube.Catalog) {
	for _, t := range types {
		isOlder := t.Group == "" || t.Group == "apps" || t.Group == "batch"
		if !isOlder || !t.HasStatus() {
			continue
		}

		paths := [][]string{{"status"}, {"metadata", "finalizers"}}
		if t.Kind != "Pod" {
			paths = append(paths, []string{"metadata", "ownerReferences"})
		}
		t.Subresources["status"] = &kube.Subresource{Paths: paths}
	}

	addUntypedPreparation(types.Kind("apps", "Deployment"), func(c *kube.Change) {
		if c.Subresource == "status" {
			c.New.SetLabels(c.Old.GetLabels())
		}
	})
}
