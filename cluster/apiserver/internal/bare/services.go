package bare

import (
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// DeleteEndpointsWithServices makes the Endpoints of a Service's name go with the Service, unless finalizers hold them.
func DeleteEndpointsWithServices(r *registry.Registry, types kube.Catalog) {
	services, endpoints := types.Kind("", "Service"), types.Kind("", "Endpoints")
	r.InTransaction = append(r.InTransaction, func(tx *raftstore.Tx, c *kube.Change) error {
		if c.Type != services || !c.Remove {
			return nil
		}

		stored, err := endpoints.View.Read(kube.TxReader{Tx: tx}, c.Name)
		if stored == nil || len(stored.Meta.Finalizers) > 0 {
			return err
		}

		return endpoints.View.Write(tx, &kube.Change{Name: c.Name, Remove: true})
	})
}
