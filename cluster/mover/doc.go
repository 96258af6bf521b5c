// Package mover moves the data of claims between the nodes of a cluster, backs it up and restores it. The package works
// on directories and on the volumes of the built-in drivers, on servers and on workers, and needs Linux.
//
// Give [Addon] to all servers, and to each worker that has or may get data:
//
//	cfg.Addons = append(cfg.Addons, mover.Addon(mover.Config{}))
//
// [Move] moves one claim. [Drain] and [Leave] are the node's methods of those names, but move the node's claims first.
// [Backup] writes a claim's files as a tar archive, and [Restore] replaces the files with those of an archive. Leave
// works on any node, and the other functions work on a server.
//
// A move first copies the files while the claim's pods run. The move then evicts the pods, copies what has changed,
// checks and syncs the copy, and gives the claim to the new node. The old copy is removed last. The cluster's leader
// does this work and keeps its progress in the store, so a move goes on after the caller has stopped waiting, and
// after a crash of any node. [List] shows the transfers, and [Cancel] abandons a transfer.
//
// A copy has the owners, modes, modification times, extended attributes, symbolic links, hard links, FIFOs and holes
// of the original. Sockets, SELinux labels, and devices other than the whiteouts of overlayfs are left out.
//
// All functions are safe for concurrent use. docs/cluster/storage.md is the guide.
package mover
