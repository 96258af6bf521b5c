// Package site installs the orchestrator on the simulated machines of package box, for the demo and the tests. Each
// machine has its own /var/lib, /var/log and home directory, and the orchestrator in its PATH. No packet leaves a site.
// It needs Linux and root.
package site
