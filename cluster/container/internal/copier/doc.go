// Package copier does one of a session's calls for files in a process of its own: the node's program, started again.
//
// Unlike the node, that process can take the rights of the container's user, can join the pod's cgroup so that files in
// memory count against the pod, can be killed if a file system hangs, and takes an unfinished write back when the node
// is killed. It enters none of the container's namespaces, and runs nothing of the image.
package copier
