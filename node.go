package clusterparts

import (
	"encoding/json"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Node is the network's view of a machine. The JSON form of a Node is Kubernetes' v1 Node. Addrs holds the addresses of
// type InternalIP, followed by the addresses of type ExternalIP; all are encoded as InternalIP.
type Node struct {
	Name   string
	Labels Labels
	Addrs  []netip.Addr

	// Unread lists the fields of the manifest that decoding ignored, each as "path: reason". Unread is not encoded.
	Unread []string
}

// Key returns the node's name.
func (n Node) Key() string { return n.Name }

// The well-known labels for the location of a node.
const (
	LabelHostname = "kubernetes.io/hostname"
	LabelZone     = "topology.kubernetes.io/zone"
	LabelRegion   = "topology.kubernetes.io/region"
)

// Zone returns the node's topology zone, or "" if it has none.
func (n Node) Zone() string { return n.Labels[LabelZone] }

// UnmarshalJSON decodes a v1 Node. Unknown or invalid fields are left out and listed in Unread, because the machine
// exists anyway. If the kind or name is wrong, or there is a namespace, the error joins a [*FieldError] for each
// invalid field.
func (n *Node) UnmarshalJSON(data []byte) error {
	v, err := decodeObject(data, &kubeNode{}, "v1", "Node", (*Node).validateFields)
	v.Unread = listUnreadFields(err)
	if v.Unread != nil {
		v.Labels, v.Addrs, err = keepValidLabels(v.Labels), keepValidAddrs(v.Addrs), nil
	}
	if err == nil {
		*n = v
	}
	return err
}

func (k *kubeNode) toValue(f *manifest.Faults) Node {
	validateClusterScoped(f, &k.Metadata)
	n := Node{Name: k.Metadata.Name, Labels: nilIfEmpty(Labels(k.Metadata.Labels))}
	for _, typ := range []string{"InternalIP", "ExternalIP"} {
		for i, a := range k.Status.Addresses {
			if a.Type == typ {
				at := fmt.Sprintf("status.addresses[%d].address", i)
				n.Addrs = append(n.Addrs, decodeAddr(f, at, a.Address))
				k.sourcePaths = append(k.sourcePaths, at)
			}
		}
	}

	return n
}

// MarshalJSON encodes a v1 Node.
func (n Node) MarshalJSON() ([]byte, error) {
	k := kubeNode{
		TypeMeta: manifest.TypeMeta{APIVersion: "v1", Kind: "Node"},
		Metadata: manifest.Meta{Name: n.Name, Labels: n.Labels},
	}
	for _, a := range n.Addrs {
		k.Status.Addresses = append(k.Status.Addresses, kubeNodeAddress{"InternalIP", a.String()})
	}
	return json.Marshal(k)
}
