// Package cgroupfs reads, writes and removes the directory of one cgroup, for the runners of processes and of
// containers.
package cgroupfs
