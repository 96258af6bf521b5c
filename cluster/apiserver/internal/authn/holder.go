package authn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Accounts begins the store keys of ServiceAccounts, whose rows are their manifests.
const Accounts = workload.Prefix + "access/ServiceAccount/"

// MountPath is where a container has its token.
const MountPath = "/var/run/secrets/kubernetes.io/serviceaccount"

// Holder is whose a service account's token is. It ends with each of these objects, but not with the Node of a Pod.
type Holder struct {
	Namespace string `json:"namespace"`
	Account   Ref    `json:"serviceaccount"`
	Pod       Ref    `json:"pod,omitzero"`
	Secret    Ref    `json:"secret,omitzero"`
	Node      Ref    `json:"node,omitzero"`
}

// Ref is an object.
type Ref struct {
	Name string    `json:"name"`
	UID  types.UID `json:"uid,omitempty"`
}

// RefOf returns the object of a row, as its view shows it.
func RefOf(row raftstore.KV) Ref {
	var p workload.Pod
	if strings.HasPrefix(row.Key, schema.Pods) && json.Unmarshal(row.Value, &p) == nil {
		return Ref{p.Name, types.UID(p.UID())}
	}
	return Ref{row.Key[strings.LastIndex(row.Key, "/")+1:], kube.UID(row.Key, row.Create, "")}
}

type binding struct {
	kind        string
	prefix, key string // of its row
	uid         types.UID
	confirmed   atomic.Uint64 // a revision of the row at which it was that object
}

func (h Holder) listBindings() []*binding {
	all := []*binding{
		{kind: "service account", prefix: Accounts, key: h.Namespace + "/" + h.Account.Name, uid: h.Account.UID},
	}
	switch {
	case h.Pod.Name != "":
		return append(all, &binding{
			kind:   "pod",
			prefix: schema.Pods,
			key:    h.Namespace + "/" + h.Pod.Name,
			uid:    h.Pod.UID,
		})
	case h.Secret.Name != "":
		return append(all, &binding{
			kind:   "Secret",
			prefix: schema.Secrets,
			key:    h.Namespace + "/" + h.Secret.Name,
			uid:    h.Secret.UID,
		})
	case h.Node.Name != "":
		return append(all, &binding{kind: "node", prefix: schema.Nodes, key: h.Node.Name, uid: h.Node.UID})
	}

	return all
}

func (i *Issuer) checkBinding(ctx context.Context, b *binding) error {
	prefix := cmp.Or(i.MovedRows[b.prefix], b.prefix)
	row, err := i.Store.Get(ctx, prefix+b.key, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) || err == nil && row.Mod != b.confirmed.Load() && RefOf(row).UID != b.uid {
		return invalid("its " + b.kind + " is gone")
	}
	b.confirmed.Store(row.Mod)
	return err
}
