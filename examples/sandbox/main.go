// Command sandbox is a service that hands out containers for code that is not trusted: an orchestrator with an HTTP
// API. It runs on Linux, as root. See README.md.
package main

import (
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/examples/sandbox/internal/demo"
	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
)

func main() {
	orchestrator.Main(options())
}

func options() orchestrator.Options {
	s := defaultSettings()

	return orchestrator.Options{
		Name:         "sandbox",
		Settings:     s,
		Serve:        s.serve,
		Addons:       []cluster.Addon{envd.Addon()},
		CheckRestart: checkCertificate,
		Commands: []orchestrator.Command{
			keyCreate, keySet, keyList, keyReplace, keyRevoke, poolSet, poolList, poolRemove, sleepNode, demo.Command,
		},
	}
}
