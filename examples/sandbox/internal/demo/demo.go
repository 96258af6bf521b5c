// Package demo is the command "sandbox demo", which tries the whole service on simulated machines. Those are internal
// to clusterparts, so leave this package out when you copy the example.
package demo

import "github.com/clusterparts/clusterparts/cluster/orchestrator"

// Command fails unless all goes as told. It leaves nothing on the machine, also if it is interrupted.
var Command = orchestrator.Command{
	Name:    "demo",
	Summary: "try the service on three simulated machines, and remove them",
	Run:     run,
}
