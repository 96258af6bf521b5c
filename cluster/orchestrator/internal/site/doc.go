// Package site simulates machines on a switch, for the demo and the tests. Each has its own network, mounts, processes,
// cgroups, /var/lib and home directory, and the orchestrator in its PATH. No packet leaves a site. It needs Linux and
// root.
package site
