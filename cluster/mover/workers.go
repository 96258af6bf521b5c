package mover

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serveWorker answers the two requests of a worker. Neither names a claim or a target, and neither carries data.
func (s server) serveWorker(ctx context.Context, worker string, conn net.Conn) {
	serveRequest(ctx, conn, func(ctx context.Context, q request, _ io.ReadWriter) (a answer, err error) {
		switch q.Op {
		case opLookUp:
			a.Progress, err = s.lookUp(ctx, worker, q.Transfer)
		case opEvacuate:
			err = s.evacuate(ctx, worker, "")
		default:
			err = errorOf(raftstore.ErrDenied, "a worker may not ask for %.40q", q.Op)
		}

		return a, err
	})
}

// lookUp returns the progress of a transfer that is under way, if the node takes part in it.
func (s server) lookUp(ctx context.Context, node, id string) (progress, error) {
	if !isID(id) {
		return progress{}, nil
	}

	row, err := s.records().Get(ctx, id)
	if errors.Is(err, raftstore.ErrNotFound) {
		return progress{}, nil
	}

	r := row.Value
	if err != nil || r.HasEnded() || node != r.From && node != r.To || r.Cluster != s.Store.Stats().Cluster {
		return progress{}, err
	}

	return progress{Phase: r.Phase, Attempt: r.Attempt, IsSource: node == r.From, IsDiscard: node == r.Discard}, nil
}

func lookUpFrom(n *cluster.Node) func(ctx context.Context, id string) (progress, error) {
	return func(ctx context.Context, id string) (progress, error) {
		if !n.IsWorker() {
			return server{n}.lookUp(ctx, n.Name(), id)
		}

		a, err := ask(ctx, n, "", request{Op: opLookUp, Transfer: id})
		return a.Progress, err
	}
}

// evacuateWorker asks again if the worker's server fails meanwhile.
func evacuateWorker(ctx context.Context, n *cluster.Node) error {
	for {
		s, err := openRequest(ctx, n, "", request{Op: opEvacuate})
		if err != nil {
			return nameNode(n.Stats().Worker.Server, err)
		}

		_, err = s.awaitAnswer()
		s.close()

		if err == nil || errors.As(err, new(*failure)) || !retry.Sleep(ctx, recheck) {
			return err
		}
	}
}
