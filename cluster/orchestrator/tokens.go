package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
)

func tokenCommands() []Command {
	return []Command{
		{
			Name:          "token worker",
			Summary:       "print a token with which workers join",
			Flags:         defineJoinTokenFlags(cluster.WorkerRole),
			Serve:         createJoinToken,
			needsMajority: true,
		},
		{
			Name:          "token server",
			Summary:       "print a token with which servers join; they are trusted with everything",
			Flags:         defineJoinTokenFlags(cluster.ServerRole),
			Serve:         createJoinToken,
			needsMajority: true,
		},
		{
			Name:            "token new",
			Summary:         "print tokens for a cluster that does not exist yet",
			Run:             printFoundingTokens,
			withoutSettings: true,
		},
		{
			Name:      "bootstrap",
			Arguments: "SERVER...",
			Summary:   `prepare this machine to found a cluster with others, with a token from "token new"`,
			Flags:     defineBootstrapFlags,
			Run:       prepareBootstrap,
		},
		{
			Name:          "token list",
			Summary:       "list the tokens, and the keys of the nodes",
			Serve:         listCredentials,
			needsMajority: true,
		},
		{
			Name:          "token revoke",
			Arguments:     "ID",
			Summary:       "revoke a token, or a node's key",
			Flags:         defineRevokeFlags,
			Serve:         revokeCredential,
			needsMajority: true,
		},
	}
}

type joinTokenFlags struct{ options cluster.TokenOptions }

func (f *joinTokenFlags) Validate() error { return checkTTL(f.options.TTL) }

func defineJoinTokenFlags(role state.Role) func(*flag.FlagSet) any {
	return func(flags *flag.FlagSet) any {
		f := &joinTokenFlags{options: cluster.TokenOptions{Role: role}}
		defineTTL(flags, &f.options.TTL)
		defineNotEmpty(flags, "name", "the only `node` that may join with it", func(node string) {
			f.options.Name = node
		})

		return f
	}
}

func createJoinToken(ctx context.Context, call *Call, n *Node) error {
	token, err := n.Credentials.CreateToken(ctx, call.Flags.(*joinTokenFlags).options)
	if err != nil {
		return err
	}
	return call.printf("%s\n", token)
}

func listCredentials(ctx context.Context, call *Call, n *Node) error {
	all, err := n.Credentials.List(ctx)
	if err != nil {
		return err
	}

	table := newTable(call.Stdout)
	fmt.Fprintln(table, "ID\tKIND\tROLE\tNODE\tEXPIRES")

	for _, credential := range all {
		kind := "key"
		expires := "never"
		if credential.Token {
			kind = "token"
			expires = credential.Expires.Format(time.RFC3339)
		}
		if credential.Revoked {
			expires = "revoked"
		}

		node := cmp.Or(credential.Name, "any")
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", credential.ID, kind, credential.Role, node, expires)
	}

	return table.Flush()
}

type revokeFlags struct{ force bool }

func defineRevokeFlags(flags *flag.FlagSet) any {
	f := new(revokeFlags)
	flags.BoolVar(&f.force, "force", false,
		"revoke a node's key although the node has data of volumes, kept files of pods, or pods of a StatefulSet")
	return f
}

func revokeCredential(ctx context.Context, call *Call, n *Node) error {
	id := call.Args[0]
	if !call.Flags.(*revokeFlags).force {
		if err := n.checkMayRevoke(ctx, id); err != nil {
			return err
		}
	}

	revision, err := n.Credentials.Revoke(ctx, id)
	if errors.Is(err, cluster.ErrNodeInUse) {
		return fmt.Errorf(`%w. Run "%s leave" on that server, or stop it and repeat this when it is Down`,
			err, n.program.Name)
	}
	if err != nil {
		return err
	}

	if err := n.WaitRevision(ctx, revision); err != nil {
		return fmt.Errorf("waiting until all nodes know of the revocation: %w", err)
	}

	return nil
}
