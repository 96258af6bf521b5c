package endpoints

import (
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// FollowSelectors lets a service change between a selector and Endpoints that clients write, whose rows are written.
// Call it after [Install].
//
// Written ones that stayed beside a selector would get traffic, and be hidden by the derived ones.
func FollowSelectors(services, endpoints *kube.View, written state.Kind) {
	writeService := services.Write
	writeEndpoints := endpoints.Write
	services.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if err := writeService(tx, c); err != nil || !hasSelector(c.New) {
			return err
		}
		return deleteWritten(tx, written, c.Name)
	}

	endpoints.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		r := kube.TxReader{Tx: tx}
		if _, isDerived := r.Get(headKey(c.Name)); !isDerived {
			return writeEndpoints(tx, c)
		}

		service, err := services.Read(r, c.Name)
		if err == nil {
			err = deleteWritten(tx, written, c.Name)
		}

		if err != nil {
			return err
		}
		if c.Delete != nil || hasSelector(service.Object()) {
			return writeEndpoints(tx, c)
		}

		tx.Delete(headKey(c.Name)) // the copier has not come to it
		return writeEndpoints(tx, &kube.Change{Options: c.Options, Type: c.Type, Name: c.Name, New: c.New})
	}
}

func hasSelector(service *kube.Object) bool {
	return len(kube.Field[map[string]any](service, "spec", "selector")) > 0
}

func deleteWritten(tx *raftstore.Tx, written state.Kind, name kube.Name) error {
	row, found := kube.TxReader{Tx: tx}.Get(written.Prefix + name.String())
	if !found {
		return nil
	}
	tx.Delete(storage.SidePrefix + row.Key)
	return written.DeleteTx(tx, name.Namespace, name.Name)
}
