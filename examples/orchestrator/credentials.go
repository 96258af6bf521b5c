package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
)

var administrator = apiserver.User{Name: "admin", Groups: []string{"system:masters"}}

func (c *call) apiUser() apiserver.User {
	if c.user == "" {
		return administrator
	}
	return apiserver.User{Name: c.user, Groups: c.groups}
}

func (n *node) printKubeconfig(ctx context.Context, c *call) error {
	text, err := n.api.Kubeconfig(ctx, c.apiUser(), c.ttl)
	if err != nil {
		return err
	}
	return c.printf("%s", text)
}

func (n *node) createLogin(ctx context.Context, c *call) error {
	token, err := n.api.Token(ctx, c.apiUser(), c.ttl)
	if err != nil {
		return err
	}
	return c.printf("%s\n", token)
}

func (n *node) revokeUser(ctx context.Context, c *call) error { return n.api.Revoke(ctx, c.args[0]) }

func (n *node) createJoinToken(ctx context.Context, c *call) error {
	options := cluster.TokenOptions{Role: cluster.WorkerRole, Name: c.node, TTL: c.ttl}
	if c.name == "token server" {
		options.Role = cluster.ServerRole
	}
	token, err := n.Credentials.CreateToken(ctx, options)
	if err != nil {
		return err
	}
	return c.printf("%s\n", token)
}

func (n *node) listCredentials(ctx context.Context, c *call) error {
	all, err := n.Credentials.List(ctx)
	if err != nil {
		return err
	}

	table := newTable(c.out)
	fmt.Fprintln(table, "ID\tKIND\tROLE\tNODE\tEXPIRES")
	for _, credential := range all {
		kind, expires := "key", "never"
		if credential.Token {
			kind, expires = "token", credential.Expires.Format(time.RFC3339)
		}
		if credential.Revoked {
			expires = "revoked"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", credential.ID, kind, credential.Role, cmp.Or(credential.Name, "any"),
			expires)
	}

	return table.Flush()
}

func (n *node) revokeCredential(ctx context.Context, c *call) error {
	revision, err := n.Credentials.Revoke(ctx, c.args[0])
	if err != nil {
		return err
	}
	return n.WaitRevision(ctx, revision)
}
