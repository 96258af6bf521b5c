package orchestrator

import (
	"context"
	"flag"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/demo"
	"github.com/clusterparts/clusterparts/internal/buildversion"
)

// builtinCommands are in the order of the usage text. docs/README.md describes each.
func (p *program) builtinCommands() []Command {
	return slices.Concat(
		underHeading("Getting started", p.nodeCommands(), p.demoCommands()),
		underHeading("Adding nodes", tokenCommands()),
		underHeading("Users", userCommands()),
		underHeading("Images", imageCommands()),
		underHeading("Volumes", volumeCommands()),
		underHeading("Backups and recovery", storeCommands()),
		underHeading("Draining and removing nodes", removalCommands()),
		underHeading("This machine", machineCommands()),
	)
}

func underHeading(heading string, lists ...[]Command) []Command {
	commands := slices.Concat(lists...)
	for i := range commands {
		commands[i].heading = heading
	}
	return commands
}

func (p *program) demoCommands() []Command {
	// The demo types that name, and cannot know which settings another program requires.
	if p.Name != defaultName {
		return nil
	}

	return []Command{{
		Name:            "demo",
		Summary:         "show a cluster at work on five simulated machines; needs root, kubectl, and runc or crun",
		Flags:           defineDemoFlags,
		Run:             runDemo,
		withoutSettings: true,
	}}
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
			Summary:   "run this machine's node in an existing cluster, with the token in $" + p.tokenVariable(),
			Run:       runNode,
		},
		{
			Name:            "status",
			Summary:         "show this node, and on a server all others",
			Flags:           defineStatusFlags,
			Run:             runStatus,
			Serve:           printStatus,
			OnWorkers:       true,
			withoutSettings: true, // it reads them itself, so that -json can report their faults
			beforeReady:     true,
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
			Name:        "stop",
			Summary:     "stop this node together with its containers; deletes no data, and needs no majority",
			Flags:       defineStopFlags,
			Run:         stopNode,
			Serve:       holdPodsHalted,
			OnWorkers:   true,
			beforeReady: true,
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

type demoFlags struct{ stay bool }

func defineDemoFlags(flags *flag.FlagSet) any {
	f := new(demoFlags)
	flags.BoolVar(&f.stay, "stay", false, "keep the cluster running until Ctrl-C, and print its dashboard's address")
	return f
}

func runDemo(ctx context.Context, call *Call) error {
	return demo.Run(ctx, call.Stdout, call.Flags.(*demoFlags).stay)
}
