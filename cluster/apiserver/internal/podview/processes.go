package podview

import (
	"context"
	"encoding/json"
	"slices"

	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// AllowProcesses lets pods and templates have what only processes and functions can, such as a container without an
// image, unless all nodes run only containers. The features of podcheck.IsGated are allowed on any nodes.
func AllowProcesses(types kube.Catalog, store *storage.Store) {
	for _, t := range types {
		if t.New == nil || podcheck.For(t.Kind) == nil {
			continue
		}

		validate := t.Validate
		t.Validate = func(ctx context.Context, c *kube.Change) field.ErrorList {
			faults := slices.DeleteFunc(slices.Clone(validate(ctx, c)), podcheck.IsGated)
			if !slices.ContainsFunc(faults, podcheck.SuitsProcesses) {
				return faults
			}

			var isStrict bool
			err := store.Inspect(ctx, func(r kube.Reader) { isStrict = runsOnlyContainers(r) })
			if isStrict && err == nil { // a failure of the store is not the object's fault
				return faults
			}

			return slices.DeleteFunc(faults, podcheck.SuitsProcesses)
		}
	}
}

// runsOnlyContainers is false while no node runs pods, since the first may be of any kind.
func runsOnlyContainers(r kube.Reader) (isSo bool) {
	for row := range r.Range(raftstore.Range{Prefix: keys.Nodes}) {
		var node state.NodeInfo
		if json.Unmarshal(row.Value, &node) != nil || node.Status.RunsPods && !node.Status.RunsOnlyImages {
			return false
		}
		isSo = isSo || node.Status.RunsPods
	}

	return isSo
}
