// Package wireguard is an addon for package cluster that carries the packets between the pods of different nodes
// through WireGuard. The addon is for networks that are not trusted, and for workers behind NAT. The addon needs Linux,
// root and cluster.Namespaces, and uses the kernel's WireGuard if the kernel has it, and otherwise wireguard-go.
//
// Give [Addon] to every node. Each node generates its own key, and the cluster distributes the public keys. Servers
// must be reachable at a UDP port. Workers need not be: a server relays between them, unless they have the same
// Config.Site.
//
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/networking.md is the manual.
package wireguard
