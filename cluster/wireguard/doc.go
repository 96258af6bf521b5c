// Package wireguard is an addon for package cluster that carries the packets between the pods of different nodes
// through WireGuard. It is for networks that are not trusted, and for workers behind NAT. It needs Linux, root and
// cluster.Namespaces, and uses the kernel's WireGuard if there is one, and else wireguard-go.
//
// Give [Addon] to every node. Each makes its own key, and the cluster hands the public halves round. Servers must be
// reachable at a UDP port. Workers need not be: a server relays between them, unless they have the same Config.Site.
//
// https://github.com/clusterparts/clusterparts/blob/main/docs/library/wireguard.md is the manual.
package wireguard
