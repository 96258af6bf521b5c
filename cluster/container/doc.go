// Package container runs a node's pods as containers, on an OCI runtime such as crun or runc.
//
//	func main() {
//		container.Main() // before anything else
//		rt, err := container.Open(container.Config{Dir: "/var/lib/app/containers"})
//		defer rt.Close()
//		node, err := cluster.Open(cluster.Config{…, Addons: []cluster.Addon{rt.Addon()}})
//		defer node.Close()
//		node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 1, Pod: workload.Pod{Image: "nginx:1.28"}})
//	}
//
// The node then pulls the image of each pod that has one, and runs it with its volumes, limits and security context.
// Other pods go to cluster.Config.Run as before.
//
// The parent of all containers is the keeper: this program, started once more. So containers run on, their logs are
// written and their exit codes are kept while the node's program is restarted or upgraded. Nothing is mounted where the
// machine would see it.
//
// It needs Linux 5.10 and root, or Linux 5.11 and user namespaces.
// https://github.com/clusterparts/clusterparts/blob/main/docs/library/containers.md is the guide.
package container
