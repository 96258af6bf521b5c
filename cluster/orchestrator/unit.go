package orchestrator

import (
	"context"
	_ "embed"
	"strings"
)

//go:embed orchestrator.service
var systemdUnit string

func printUnit(_ context.Context, call *Call) error {
	name := call.program.Name
	rename := strings.NewReplacer(
		`"orchestrator `, `"`+name+` `,
		"Description=clusterparts orchestrator", "Description=clusterparts "+name,
		"/bin/orchestrator ", "/bin/"+name+" ",
	)

	return call.printf("%s", rename.Replace(systemdUnit))
}
