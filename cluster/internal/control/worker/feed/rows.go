package feed

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// rowDecoders have, by table, what the index keeps of a row.
var rowDecoders = map[string]func([]byte) (any, error){
	schema.Pods:            decodeRow(readPod),
	schema.Nodes:           decodeRow(func(i *state.NodeInfo) any { return i }),
	schema.Leases:          func(server []byte) (any, error) { return string(server), nil },
	schema.Services:        decodeRow(readService),
	schema.Slices:          func([]byte) (any, error) { return struct{}{}, nil },
	schema.Policies:        decodeRow(readNetworkPolicy),
	schema.ClusterPolicies: decodeRow(readClusterPolicy),
	schema.Namespaces:      decodeRow(readNamespace),
	schema.Claims:          decodeRow(readClaim),
	schema.Volumes:         decodeRow(readVolume),
	schema.Trust:           decodeRow(readAuthority),
}

func decodeRow[T any](read func(*T) any) func([]byte) (any, error) {
	return func(data []byte) (any, error) {
		row := new(T)
		err := json.Unmarshal(data, row)
		if err != nil && !validation.UseStandIn(err, row) {
			return nil, err
		}
		return read(row), nil
	}
}

// resolverService is the service whose endpoint is each node's own resolver.
type resolverService struct{}

func readService(s *clusterparts.Service) any {
	if schema.LeadsToResolver(s) {
		return resolverService{}
	}

	pods, err := clusterparts.NewSelector(s.Selector)
	if err != nil || len(s.Selector) == 0 {
		return struct{}{}
	}

	mode := cmp.Or(s.Annotations[clusterparts.AnnotationTopologyMode],
		s.Annotations[clusterparts.AnnotationTopologyHints])
	return selector{namespace: s.Namespace, pods: pods, weighsZones: strings.EqualFold(mode, "Auto")}
}

func readNamespace(n *clusterparts.Namespace) any {
	labels := clusterparts.Labels{}
	maps.Copy(labels, n.Labels)
	labels[clusterparts.LabelNamespaceName] = n.Name
	return labels
}

func readAuthority(a *trust.StoredAuthority) any {
	_, key, _ := a.Lineage.Current() // without one, workers keep the one that they know
	return []byte(key)
}

// storage is a claim or a volume.
type storage struct {
	nodes []string // that have its data, or have it attached
	names []string // store keys
}

func readClaim(c *workload.Claim) any {
	if c.Status.Volume != "" {
		return storage{names: []string{schema.Volumes + c.Status.Volume}}
	}
	return storage{nodes: []string{c.Status.Node}}
}

func readVolume(v *workload.PersistentVolume) any {
	s := storage{nodes: []string{v.OnlyNode()}}
	for _, a := range v.Status.Attachments {
		s.nodes = append(s.nodes, a.Node)
	}

	if v.IsCSI() {
		s.names = append(s.names, schema.CSIDrivers+v.Driver)
	}

	for use, secret := range v.Secrets {
		if strings.HasPrefix(use, "node-") {
			s.names = append(s.names, schema.Secrets+secret)
		}
	}

	return s
}

// cutDownNode returns what routes, services and policies need of another node.
func cutDownNode(i *state.NodeInfo, withFurtherAddrs bool) []byte {
	s := &i.Status
	attributes := state.NodeAttributes{Addrs: s.Addrs, Labels: s.Labels, Tunnel: s.Tunnel}
	if withFurtherAddrs {
		attributes.FurtherAddrs, attributes.FurtherRanges = s.FurtherAddrs, s.FurtherRanges
	}
	if cpu := s.Resources["cpu"]; cpu > 0 {
		attributes.Resources = map[string]int64{"cpu": cpu}
	}

	data, _ := json.Marshal(&state.NodeInfo{Name: i.Name, Labels: i.Labels, Status: state.NodeStatus{ // plain fields
		State: s.State, Worker: s.Worker, Addr: s.Addr, Prefixes: s.Prefixes, VXLAN: s.VXLAN, Gateway: s.Gateway,
		RunsPods: s.RunsPods, NodeAttributes: attributes,
	}})
	return data
}

// ServersKey has [Servers] in each share. The store has no such key.
const ServersKey = workload.Prefix + "servers"

// Servers is what a worker needs to find a server, and to know it for one.
type Servers struct {
	Addrs     []netip.AddrPort `json:"addrs"`
	Authority []byte           `json:"authority"` // the public key of the latest generation
}

func (x *Index) encodeServers() []byte {
	// Plain fields.
	data, _ := json.Marshal(Servers{slices.SortedFunc(maps.Values(x.servers), netip.AddrPort.Compare), x.authority})
	return data
}

// lockedSecret stands for a Secret that exists and cannot be read. A pod must not take that for a missing one, which
// may be optional.
const lockedSecret = "{}"
