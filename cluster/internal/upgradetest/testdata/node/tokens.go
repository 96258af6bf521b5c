//go:build !d18717c

package main

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
)

func init() {
	calls["token"] = func(ctx context.Context, n *cluster.Node, role string) (any, error) {
		return n.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: state.Role(role)})
	}
}
