// Package csi gives a cluster the volumes of any Container Storage Interface driver, so that a pod can move to another
// node with its data. The addon calls the driver's socket itself, in the place of kubelet and of Kubernetes'
// provisioner, attacher and resizer.
//
//	cfg.Addons = append(cfg.Addons, csi.Addon(csi.Config{Drivers: []csi.Driver{{Socket: "/run/disks/csi.sock"}}}))
//	node.StorageClasses.Put(ctx, "disks", workload.StorageClass{Provisioner: "disks.example.com", Default: true})
//
// Each operation is recorded in the store or on the node's disk before the driver is called, and each call is repeated
// until it succeeds. A volume for one node is attached to a second node only after the first has unmounted it and the
// driver has detached it, or after the driver has taken it from a node that is lost.
// https://github.com/clusterparts/clusterparts/blob/main/docs/library/storage.md has the rules.
//
// Block volumes, snapshots, clones, inline volumes and the reporting of capacity are not included.
package csi
