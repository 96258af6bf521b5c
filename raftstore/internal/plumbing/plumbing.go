// Package plumbing is how package client reaches what package raftstore does not mean for users.
package plumbing

import (
	"log/slog"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// NewRemote is [raftstore.NewRemote].
func NewRemote(sessions rpc.SessionSource, log *slog.Logger) *raftstore.Remote {
	return raftstore.NewRemote(sessions, log) //nolint:staticcheck // deprecated for users
}
