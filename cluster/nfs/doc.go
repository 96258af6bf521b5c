// Package nfs mounts the NFS volumes of a node's pods: a workload.Volume or a workload.PersistentVolume with NFS.
//
//	node, err := cluster.Open(cluster.Config{Addons: []cluster.Addon{containers.Addon(), nfs.Addon()}, …})
//
// Each pod gets mounts of its own, from its first start until it has stopped. The mounts are made by the kernel's
// client, without any other program, and allow neither devices nor setuid programs. Servers and workers mount alike.
//
// While a server hangs, so do the processes that use its files, and pods that need a new mount wait with the reason in
// their status. When such a pod is to stop, its requests are made to fail, so the pod can end and be removed. Data that
// the server has not taken by then is lost.
//
// The addon needs Linux with its NFS client, and root. On any other node, a pod with such a volume waits.
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/storage.md is the guide.
package nfs
