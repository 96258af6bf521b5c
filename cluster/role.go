package cluster

import (
	"context"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
)

// role is what a server and a worker do differently. Open chooses a *server or a *worker, and no code after that asks
// which of the two it has. Each has the fields that only it needs, and calls the shared steps of its wiring with its
// own values.
type role interface {
	// open opens all parts, and starts no loop. What it has opened is in wiring.closers, also after an error.
	open() error
	// start starts the role's own loops, and follow those that need the caches.
	start()
	follow(*view.View)
	// catchUp waits until the role's own loops have reached a revision.
	catchUp(ctx context.Context, rev uint64) error

	// explainWait says what keeps the node from the cluster's store, or returns "".
	explainWait() string
	// checkLeaderIsKnown returns the *MajorityError of Node.CheckMajority, without waiting for a leader.
	checkLeaderIsKnown(context.Context) error
	addStats(*Stats)
	// reachAddon implements Node.DialAddon.
	reachAddon(ctx context.Context, node, addon string) (net.Conn, error)

	// stopInOrder is Node.Shutdown or Node.GracefulStop without the final Close.
	stopInOrder(context.Context, stopIntent) error
	// hasSuccessor reports whether the node has a vote that a standby could take, or that can be dropped.
	hasSuccessor() bool
	// checkNothingIsLost returns the *LossError of Node.Leave, and leaveCluster does the rest.
	checkNothingIsLost(context.Context) error
	leaveCluster(context.Context, RemoveOptions) error
}

// serverCalls are the methods of a Node that only a server has.
type serverCalls interface {
	leader() string
	mayLead() bool
	drain(ctx context.Context, name string) error
	forget(ctx context.Context, name string, opts RemoveOptions) error
	checkLoss(ctx context.Context, name string) error
	demote(context.Context) error
}

// noServer answers the serverCalls on a worker.
type noServer struct{}

func (noServer) leader() string                                      { return "" }
func (noServer) mayLead() bool                                       { return false }
func (noServer) drain(context.Context, string) error                 { return ErrNoStore }
func (noServer) forget(context.Context, string, RemoveOptions) error { return ErrNoStore }
func (noServer) checkLoss(context.Context, string) error             { return ErrNoStore }
func (noServer) demote(context.Context) error                        { return ErrNoStore }
