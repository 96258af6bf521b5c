// Package registry is an OCI registry in the nodes of a cluster, and lets their image stores share what they pull.
//
//	users := []registry.User{{Name: "ci", Password: password}}
//	reg, err := registry.Open(registry.Config{Dir: dir, Images: store, Users: users})
//	node, err := cluster.Open(cluster.Config{Addons: []cluster.Addon{reg.Addon()} /* … */})
//	go http.ListenAndServeTLS(":5001", cert, key, reg)
//
// Give every node a Registry of its own. An image that is pushed to any node as app:1 is registry.cluster.local/app:1
// for all pods, without DNS or certificates. When the push returns, the image is synced on three nodes, or on all nodes
// that are up if there are fewer. If a node is lost, its copies are made again.
//
// [Registry.Handler] serves the registry with other logins, such as those of Kubernetes' API. [Registry.Import] stores
// images under the names of other registries, for machines without a network. [Registry.List], [Registry.Remove] and
// Config.KeepUnused keep the registry from growing without end.
//
// A layer of any other registry comes into the cluster once, and the nodes get the layer from each other.
//
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/containers.md has the guide.
package registry
