// Package box simulates machines for tests, benchmarks and demos.
//
// A [Switch] connects network namespaces. That is all that a machine needs if its node runs in the caller's process.
//
// A Box is the rest of a machine, for programs that start processes or containers: new namespaces for mounts,
// processes, IPC, the host name and cgroups, around a network namespace of the caller's. It needs Linux 5.8, root, sh
// and util-linux. A box sees the files of the real machine, but has its own /proc, /sys, /run, /dev/shm, /var/log and
// boot ID. All that runs in it ends with Close, or with the caller's process. So a new box with the same directories is
// that machine after a power cut, except that no write is lost.
//
// A Machine is a box that is plugged into a switch.
package box
