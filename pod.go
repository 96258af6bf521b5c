package clusterparts

import (
	"cmp"
	"net/netip"
)

// Protocol is a transport protocol, spelled as in Kubernetes. The zero value means TCP.
type Protocol string

func (p Protocol) orTCP() Protocol { return cmp.Or(p, TCP) }

// The protocols that services and policies support.
const (
	TCP  Protocol = "TCP"
	UDP  Protocol = "UDP"
	SCTP Protocol = "SCTP"
)

// Pod is the network's view of a pod, as used by service, dns and netpolicy. Resource requests and placement
// constraints are in scheduler.Pod.
//
// The JSON form of a Pod is Kubernetes' v1 Pod. Decoding reads the named ports of containers and sidecars and, from the
// status, the addresses, the phase and the Ready condition. Encoding writes a single container with all ports.
type Pod struct {
	Namespace, Name string
	Labels          Labels
	Node            string       // the node that the pod runs on; empty until the pod is scheduled
	Addrs           []netip.Addr // at most one per family; empty until one is assigned
	Ports           []PodPort    // the pod's named ports
	Hostname        string       // the pod's DNS label under Subdomain; optional
	Subdomain       string       // the headless service under which the pod has a DNS name
	HostNetwork     bool         // the pod uses its node's addresses
	Ready           bool         // the pod passes its readiness checks
	Terminating     bool         // the pod is being deleted but has not stopped yet
	Finished        bool         // the pod has succeeded or failed and will not run again

	// Unread lists the fields of a running pod's manifest that decoding ignored, each as "path: reason". Unread is not
	// encoded.
	Unread []string
}

// PodPort is a named port of a pod.
type PodPort struct {
	Name     string
	Protocol Protocol // empty: TCP
	Port     uint16   // 1 to 65535
}

// Key returns namespace/name.
func (p Pod) Key() string { return p.Namespace + "/" + p.Name }
