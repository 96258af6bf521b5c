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
// For each pod with an Image, the node then pulls the image and runs a container with the pod's volumes, limits and
// security context. Pods without an Image go to cluster.Config.Run.
//
// The parent of all containers is the container supervisor, which the API and the logs call the keeper. The supervisor
// is a second process of this program. While the node's program is restarted or upgraded, the containers run on, and
// the supervisor writes their logs and keeps their exit codes. No mount of a container is visible on the machine.
//
// The package needs Linux 5.10 and root, or Linux 5.11 and user namespaces.
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/containers.md is the guide.
package container
