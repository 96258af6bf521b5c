package orchestrator

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/demo"
	"github.com/clusterparts/clusterparts/internal/buildversion"
)

// builtinCommands are in the order of the usage text. docs/orchestrator/manual.md describes each.
func (p *program) builtinCommands() []Command {
	commands := slices.Concat(
		p.nodeCommands(),
		tokenCommands(),
		userCommands(),
		imageCommands(),
		storeCommands(),
		removalCommands(),
		machineCommands(),
	)

	// The demo types that name, and cannot know which settings another program requires.
	if p.Name == defaultName {
		commands = append(commands, Command{
			Name:    "demo",
			Summary: "show it all on five simulated machines",
			Run:     runDemo,
		})
	}

	return commands
}

func (p *program) nodeCommands() []Command {
	return []Command{
		{
			Name:    "up",
			Summary: "run this machine's node; the first time, start a cluster of one",
			Flags:   defineUpFlags,
			Run:     runNode,
		},
		{
			Name:      "join",
			Arguments: "SERVER...",
			Summary:   "run it as a node of a cluster, with the token in $" + p.tokenVariable(),
			Run:       runNode,
		},
		{
			Name:        "status",
			Summary:     "show this node, and on a server all others",
			Serve:       printStatus,
			OnWorkers:   true,
			beforeReady: true,
		},
	}
}

func userCommands() []Command {
	return []Command{
		{
			Name:          "token login",
			Summary:       "print a token for the dashboard and the API",
			Flags:         defineLoginFlags,
			Serve:         createLogin,
			needsMajority: true,
		},
		{
			Name:          "kubeconfig",
			Summary:       "print a kubeconfig",
			Flags:         defineLoginFlags,
			Serve:         printKubeconfig,
			needsMajority: true,
		},
		{
			Name:          "user revoke",
			Arguments:     "USER",
			Summary:       "end a user's kubeconfigs and logins",
			Serve:         revokeUser,
			needsMajority: true,
		},
	}
}

func machineCommands() []Command {
	return []Command{
		{
			Name:        "doctor",
			Arguments:   "[SERVER...]",
			Summary:     "check this machine, and print the commands that mend it",
			Flags:       defineDoctorFlags,
			Run:         examineMachine,
			Serve:       describeRunningNode,
			OnWorkers:   true,
			beforeReady: true,
		},
		{
			Name:            "settings set",
			Arguments:       "NAME VALUE",
			Summary:         "change one setting in the settings file",
			Run:             changeSetting,
			withoutSettings: true,
		},
		{
			Name:    "uninstall",
			Summary: "remove this stopped node from its machine, with its containers and files",
			Flags:   defineUninstallFlags,
			Run:     uninstallNode,
		},
		{
			Name:    "unit",
			Summary: "print a unit for systemd",
			Run:     printUnit,
		},
		{
			Name:            "version",
			Summary:         "print the version of this program",
			Run:             printVersion,
			withoutSettings: true,
		},
	}
}

func printVersion(_ context.Context, call *Call) error {
	return call.printf("%s %s\n", call.program.Name, buildversion.String())
}

func runDemo(ctx context.Context, call *Call) error { return demo.Run(ctx, call.Stdout) }
