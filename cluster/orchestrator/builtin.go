package orchestrator

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/demo"
	"github.com/clusterparts/clusterparts/internal/buildversion"
)

// builtinCommands are in the order of the usage text. docs/orchestrator/manual.md describes each.
func (p *program) builtinCommands() []Command {
	commands := []Command{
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
		{
			Name:          "token worker",
			Summary:       "print a token with which workers join",
			Flags:         defineJoinTokenFlags(cluster.WorkerRole),
			Serve:         createJoinToken,
			needsMajority: true,
		},
		{
			Name:          "token server",
			Summary:       "the same for servers, which are trusted with everything",
			Flags:         defineJoinTokenFlags(cluster.ServerRole),
			Serve:         createJoinToken,
			needsMajority: true,
		},
		{
			Name:          "token list",
			Summary:       "list those tokens, and the keys of the nodes",
			Serve:         listCredentials,
			needsMajority: true,
		},
		{
			Name:          "token revoke",
			Arguments:     "ID",
			Summary:       "end one of them",
			Serve:         revokeCredential,
			needsMajority: true,
		},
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
		{
			Name:          "image push",
			Arguments:     "FILE NAME:TAG",
			Summary:       `store a static program, or the output of "docker save", as an image`,
			Run:           sendImage,
			Serve:         pushImage,
			needsMajority: true,
		},
		{
			Name:          "backup",
			Arguments:     "FILE",
			Summary:       "save the cluster's objects",
			Run:           saveBackup,
			Serve:         streamBackup,
			needsMajority: true,
		},
		{
			Name:      "restore",
			Arguments: "FILE",
			Summary:   "make this stopped node the first server of a backup's cluster",
			Flags:     defineRestoreFlags,
			Run:       restoreBackup,
		},
		{
			Name:    "recover",
			Summary: "make this stopped server the only one, after the majority is lost for good",
			Flags:   defineRecoverFlags,
			Run:     recoverServer,
		},
		{
			Name:          "rotate",
			Summary:       "replace the CA of the nodes, and the key of the Secrets",
			Flags:         defineRotateFlags,
			Serve:         rotateKeys,
			needsMajority: true,
		},
		{
			Name:          "leave",
			Summary:       "move this node's pods away, and take it out of the cluster",
			Flags:         defineRemoveFlags("leave although the node has data of volumes, or is the only server of workers"),
			Serve:         leaveCluster,
			needsMajority: true,
			OnWorkers:     true,
		},
		{
			Name:          "forget",
			Arguments:     "NODE",
			Summary:       "remove a node that is gone for good",
			Flags:         defineRemoveFlags("forget the node although it may still run pods of a StatefulSet"),
			Serve:         forgetNode,
			needsMajority: true,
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

func printVersion(_ context.Context, call *Call) error {
	return call.printf("%s %s\n", call.program.Name, buildversion.String())
}

func runDemo(ctx context.Context, call *Call) error { return demo.Run(ctx, call.Stdout) }
