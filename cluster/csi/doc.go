// Package csi gives a cluster the volumes of any Container Storage Interface driver, so that a pod can move to another
// node with its data. For a driver in Config.Drivers, the addon takes the place of the kubelet and of Kubernetes'
// provisioner, attacher and resizer.
//
//	cfg.Addons = append(cfg.Addons, csi.Addon(csi.Config{Drivers: []csi.Driver{{Socket: "/run/disks/csi.sock"}}}))
//	node.StorageClasses.Put(ctx, "disks", workload.StorageClass{Provisioner: "disks.example.com", Default: true})
//
// With Config.KubeletDir, drivers can also be installed from their own manifests. Such a driver registers itself, and
// its sidecars work through package cluster/apiserver. The addon then takes only the kubelet's place.
//
// Each operation is recorded in the store or on the node's disk before the driver is called, and each call is repeated
// until it succeeds. A volume for one node is attached to a second node only after the first has unmounted it and the
// driver has detached it, or after the driver has taken it from a node that is lost. By default that takes 6 minutes:
// see workload.CSIDriver.ForceDetach.
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/storage.md has the rules.
//
// Block volumes and the reporting of capacity are not included. Snapshots, clones and inline volumes need a driver that
// registers itself.
package csi
