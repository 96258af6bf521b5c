package state

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Tables say what is wanted of the cluster. Keys are namespace/name, or the name for kinds without a namespace; a value's
// own Namespace and Name may be left empty. Put and Update refuse invalid values with joined *clusterparts.FieldErrors, and
// keep what the cluster has written, so the same value may be put any number of times.
type Tables struct {
	workload.Tables // Pods, Sets, Manifests, Budgets and Claims

	// Nodes has a row for each node that has joined. Only that of a Lost node can be deleted: see cluster.Node.Forget.
	Nodes *table.Table[NodeInfo]
	// Services get their virtual IPs and node ports as they are put. Load-balancer addresses are not allocated.
	Services *table.Table[clusterparts.Service]
	// Slices are the endpoints of services without a selector.
	Slices *table.Table[clusterparts.EndpointSlice]
	// Namespaces need a row only to have labels.
	Namespaces      *table.Table[clusterparts.Namespace]
	Policies        *table.Table[netpolicy.NetworkPolicy]
	ClusterPolicies *table.Table[netpolicy.ClusterPolicy]
	Quotas          *table.Table[scheduler.Quota]
	Gangs           *table.Table[scheduler.Gang]

	store *raftstore.Store
}

// NewTables returns the tables of a store. It does no I/O. network is the cluster's, as [PodNetwork.Complete] returns it. log gets
// a line for each row that cannot be decoded, and may be nil.
func NewTables(store *raftstore.Store, network PodNetwork, log *slog.Logger) Tables {
	t := Tables{store: store, Tables: workload.NewTables(store, log), Nodes: table.New[NodeInfo](store, schema.Nodes)}
	t.Nodes.Admit, t.Nodes.Logger = admitNode, log
	f := tableFactory{store, log}
	t.Services = newCheckedTable(f, "Service", "services/", func(s *clusterparts.Service) (*string, *string) { return &s.Namespace, &s.Name })
	t.Services.Admit = ipam.AdmitService(network.Services)
	t.Slices = newCheckedTable(f, "EndpointSlice", "slices/", func(s *clusterparts.EndpointSlice) (*string, *string) { return &s.Namespace, &s.Name })
	t.Namespaces = newCheckedTable(f, "Namespace", "namespaces/", func(s *clusterparts.Namespace) (*string, *string) { return nil, &s.Name })
	t.Quotas = newCheckedTable(f, "Quota", "quotas/", func(q *scheduler.Quota) (*string, *string) { return &q.Namespace, &q.Name })
	t.Gangs = newCheckedTable(f, "Gang", "gangs/", func(g *scheduler.Gang) (*string, *string) { return &g.Namespace, &g.Name })
	t.Policies = newCheckedTable(f, "NetworkPolicy", "policies/", func(p *netpolicy.NetworkPolicy) (*string, *string) { return &p.Namespace, &p.Name })
	t.ClusterPolicies = newCheckedTable(f, "ClusterPolicy", "clusterpolicies/", func(p *netpolicy.ClusterPolicy) (*string, *string) { return nil, &p.Name })
	if network.Mode == SharedAddress {
		t.Policies.Admit, t.ClusterPolicies.Admit = refusePolicy, refusePolicy
	}
	return t
}

type tableFactory struct {
	store *raftstore.Store
	log   *slog.Logger
}

// newCheckedTable returns a table that fills in the names of its values and validates them.
func newCheckedTable[T interface{ Validate() error }](f tableFactory, kind, prefix string, names func(*T) (namespace, name *string)) *table.Table[T] {
	t := table.New[T](f.store, workload.Prefix+prefix)
	t.Logger = f.log
	t.Admit = func(_ *raftstore.Tx, key string, _, v *T) error {
		if v == nil {
			return nil
		}
		namespace, name := names(v)
		if err := validation.NameFromKey(kind, key, namespace, name); err != nil {
			return err
		}
		return (*v).Validate()
	}
	return t
}

func refusePolicy[T any](_ *raftstore.Tx, key string, _, v *T) error {
	if v == nil {
		return nil
	}
	return &clusterparts.FieldError{Object: "Policy " + key, Reason: "cannot be enforced: with PodNetwork.Mode SharedAddress, pods have their node's address"}
}

// ErrNodeInUse means that a node cannot be removed, because its program may still run.
var ErrNodeInUse = errors.New("cluster: the node may still run")

func admitNode(tx *raftstore.Tx, key string, old, i *NodeInfo) error {
	if old == nil {
		old = &NodeInfo{}
	}
	if i == nil {
		if s := old.Status.State; s != "" && s != Lost {
			return fmt.Errorf("%w: %s is %s", ErrNodeInUse, key, s)
		}
		ipam.ReleasePrefixes(tx, old.Status.Prefixes)
		return nil
	}
	if err := validation.NameFromKey("Node", key, nil, &i.Name); err != nil {
		return err
	}
	i.Status = old.Status
	return scheduler.Node{Name: i.Name, Labels: i.Labels, Taints: i.Taints}.Validate()
}
