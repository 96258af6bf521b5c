package schema

import (
	"cmp"
	"time"
)

// The keys in which package ingress remembers whose each host is.
const (
	// Hosts is followed by a host's name or wildcard, and holds a HostRecord. See HostKey.
	Hosts = prefix + "ingress/hosts/"
	// HostsRecorded is empty. It exists once the hosts that were in use before there were records have theirs.
	HostsRecorded = prefix + "ingress/hosts-recorded"
	// HostsReserved holds the Boundary.Owners of the addon's leader, as JSON or empty. It only serves warnings.
	HostsReserved = prefix + "ingress/hosts-reserved"
)

// AnyHost follows Hosts in the key for the Ingresses without a host.
const AnyHost = "*"

// HostKey returns the key of a host's record. The empty host stands for the Ingresses without a host.
func HostKey(host string) string { return Hosts + cmp.Or(host, AnyHost) }

// HostRecord says which namespaces own a host.
type HostRecord struct {
	// Owners has for each namespace the time since which it has not used the host, or zero while it does.
	Owners map[string]time.Time `json:"owners"`
}

// CertificateProblem begins each problem in the status of a route that is about ordering its certificates.
const CertificateProblem = "ordering the certificate"

// The problems of an object that another controller may serve.
const (
	OtherControllersClass  = "it is the class of another controller"
	OtherControllersObject = "its class is that of another controller"
	OtherControllersRoute  = "it leads to no Gateway of this controller"
)
