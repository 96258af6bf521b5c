package state

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Tables hold the desired state of the cluster. A key is namespace/name, or the name for a kind without namespaces. The
// fields Namespace and Name of a value may be left empty. Put and Update refuse invalid values with joined
// *clusterparts.FieldErrors. Both keep the fields that the cluster has written, so the same value may be put any number
// of times.
type Tables struct {
	workload.Tables // Pods, Sets, Manifests, Budgets, Claims, PersistentVolumes, StorageClasses and Routes

	// RouteObjects has the Ingresses, IngressClasses and objects of the Gateway API, by kind/namespace/name, or
	// kind/name for classes. The nodes with the addon of package cluster/ingress serve these objects, like Routes, and
	// write their status.
	RouteObjects *table.Table[RouteObject]

	// ConfigMaps and Secrets hold the values that pods get as variables and as files.
	ConfigMaps *table.Table[ConfigMap]
	Secrets    *Secrets

	// Credentials has the tokens and the nodes' keys, if the cluster has a CA of its own.
	Credentials *Credentials

	// Nodes has a row for each node that has joined. Only the row of a Lost node can be deleted: see
	// cluster.Node.Forget.
	Nodes *table.Table[NodeInfo]
	// Services has the services. A service gets its virtual IPs and node ports when it is put. Load-balancer addresses
	// come from package cluster/loadbalancer.
	Services *table.Table[clusterparts.Service]
	// Slices are the endpoints of services without a selector.
	Slices *table.Table[clusterparts.EndpointSlice]
	// Namespaces has the labels of namespaces. A namespace without labels needs no row.
	Namespaces      *table.Table[clusterparts.Namespace]
	Policies        *table.Table[netpolicy.NetworkPolicy]
	ClusterPolicies *table.Table[netpolicy.ClusterPolicy]
	Quotas          *table.Table[scheduler.Quota]
	Gangs           *table.Table[scheduler.Gang]

	store table.Store
	kinds *[]Kind // nil without a store; a pointer keeps Tables comparable
}

// Config configures [NewTables].
type Config struct {
	// Store is a *raftstore.Store, or a client. Required: without a store every call fails.
	Store table.Store
	// Network provides the cluster's ranges of Services, which are needed to put a service, and the cluster's Mode,
	// which is needed to put a policy. Default: each such write reads the two settings from the store, where the nodes
	// have put them.
	Network PodNetwork
	// Runtime decides which fields Apply reports as ignored. Default: the stored runtime of the node that joined last.
	Runtime *workload.Runtime
	// SecretKey is the private key of one of the nodes: see cluster.Parts.SecretKey. Default: Secrets can be written,
	// but not read.
	SecretKey []byte
	// Logger gets a line for each row that cannot be decoded. Default: no logging.
	Logger *slog.Logger
}

// maxTxnBytes holds a ConfigMap of Kubernetes' 1 MiB twice, also in base64. Nodes of all releases replicate that much.
const maxTxnBytes = 3 << 20

// NewTables returns the tables of a store, and does no I/O. For a *raftstore.Store, NewTables raises the limit on the
// size of a transaction to 3 MiB. A client has the limit of its server.
func NewTables(cfg Config) Tables {
	store, log := cfg.Store, cfg.Logger
	if local, ok := store.(*raftstore.Store); ok && local != nil {
		_ = local.RaiseTxnLimit(maxTxnBytes) // it is in range
	}

	workloads := workload.NewTablesOn(store, log)
	f := tableFactory{store, cfg.Network, cfg.Runtime, cfg.SecretKey, log, workloads.Pods}
	t := Tables{
		Tables:      workloads,
		store:       store,
		Secrets:     newSecrets(f),
		Nodes:       newTable(f, schema.Nodes, admitNode),
		Credentials: &Credentials{store, keyring.FromSeed(cfg.SecretKey)},

		Quotas: newTable(f, workload.Prefix+"quotas/", admitNamed("Quota", func(q *scheduler.Quota) (*string, *string) {
			return &q.Namespace, &q.Name
		})),
		Gangs: newTable(f, workload.Prefix+"gangs/", admitNamed("Gang", func(g *scheduler.Gang) (*string, *string) {
			return &g.Namespace, &g.Name
		})),
	}

	if kinds := t.openKinds(f); isStore(store) {
		t.kinds = &kinds
	}

	return t
}

func isStore(s table.Store) bool { return s != nil && s != (*raftstore.Store)(nil) }

type tableFactory struct {
	store     table.Store
	network   PodNetwork
	runtime   *workload.Runtime
	secretKey []byte
	log       *slog.Logger
	pods      *workload.Pods
}

func newTable[T any](
	f tableFactory, prefix string, admit func(tx *raftstore.Tx, key string, old, v *T) error,
) *table.Table[T] {
	t := table.NewOn[T](f.store, prefix)
	t.Admit, t.Logger = admit, f.log
	return t
}

// admitNamed returns an Admit that fills in the names of a value from its key. The table then validates the value.
func admitNamed[T any](
	kind string, names func(*T) (namespace, name *string),
) func(*raftstore.Tx, string, *T, *T) error {
	return func(_ *raftstore.Tx, key string, _, v *T) error {
		if v == nil {
			return nil
		}
		namespace, name := names(v)
		return validation.NameFromKey(kind, key, namespace, name)
	}
}

// admitPolicy is admitNamed in a cluster that can enforce policies.
func admitPolicy[T any](
	f tableFactory, kind string, names func(*T) (namespace, name *string),
) func(*raftstore.Tx, string, *T, *T) error {
	admit := admitNamed(kind, names)
	return func(tx *raftstore.Tx, key string, old, v *T) error {
		if v != nil {
			if err := f.checkEnforceable(tx, key); err != nil {
				return err
			}
		}
		return admit(tx, key, old, v)
	}
}

func (f tableFactory) checkEnforceable(tx *raftstore.Tx, key string) error {
	network, err := f.findNetwork(tx)
	if err == nil && network.Mode == SharedAddress {
		err = &clusterparts.FieldError{
			Object: "Policy " + key,
			Reason: "cannot be enforced: with the network mode SharedAddress, pods have their node's address",
		}
	}
	return err
}

func (f tableFactory) admitService(tx *raftstore.Tx, key string, old, s *clusterparts.Service) (err error) {
	var network PodNetwork
	if s != nil {
		network, err = f.findNetwork(tx)
		if err != nil {
			return err
		}
		if len(network.Services) == 0 {
			return errUnknownNetwork("Services")
		}
	}

	return ipam.AdmitService(network.Services)(tx, key, old, s)
}

// findNetwork returns the Mode and the Services. Nodes of commit d18717c have stored only the Mode.
func (f tableFactory) findNetwork(tx *raftstore.Tx) (PodNetwork, error) {
	switch n := f.network; {
	case n.Mode != "" && len(n.Services) > 0:
		return n, nil
	case n.Mode != "":
		return n.Complete()
	}

	kv, err := tx.Get(schema.Settings)
	if errors.Is(err, raftstore.ErrNotFound) {
		return PodNetwork{}, errUnknownNetwork("Mode")
	}
	if err != nil {
		return PodNetwork{}, err
	}

	stored, err := schema.DecodeAgreed(kv.Value)
	if len(f.network.Services) > 0 {
		stored.Services = f.network.Services
	}

	return PodNetwork{Mode: NetworkMode(stored.Mode), Services: stored.Services}, err
}

// findRuntime returns the zero value if no node has stored its settings.
func (f tableFactory) findRuntime(tx *raftstore.Tx) workload.Runtime {
	if f.runtime != nil {
		return *f.runtime
	}
	kv, _ := tx.Get(schema.Settings) // an error of the store also fails the transaction
	stored, _ := schema.DecodeAgreed(kv.Value)
	return workload.Runtime(stored.Runtime)
}

func errUnknownNetwork(field string) error {
	return &clusterparts.FieldError{
		Object: "PodNetwork",
		Path:   field,
		Reason: "is required in state.Config.Network, since no node has stored it",
	}
}

// ErrNodeInUse means that a node cannot be removed, because its process may still run.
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
	return scheduler.Node{Name: i.Name, Labels: i.Labels, Taints: i.Taints, Allocatable: i.Resources}.Validate()
}
