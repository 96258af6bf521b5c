// Package copier does a session's calls for files in processes of their own: the node's program, started again. A
// [Pool] lends each of them to one pod at a time, so a call usually starts nothing.
//
// Unlike the node, a copier can take the rights of the container's user, can join the pod's cgroup so that its work
// counts against the pod, can be killed if a file system hangs, and takes an unfinished write back when the node is
// killed. It enters none of the container's namespaces, runs nothing of the image, and holds no file between calls.
package copier
