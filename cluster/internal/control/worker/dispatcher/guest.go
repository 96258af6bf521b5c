package dispatcher

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serveGuest serves the worker's own calls of the store. A client may begin its next connection before it has closed
// the last.
func (s *session) serveGuest(ctx context.Context, c net.Conn) {
	if s.guests.Add(1) <= 2 {
		// The client sees the stream end.
		_ = s.cfg.Store.ServeGuest(ctx, c, raftstore.Guest{Name: s.worker, Check: s.checkGuestTxn})
	}
	s.guests.Add(-1)
}

// guestCheck decides about one transaction.
type guestCheck struct {
	*session
	share       *feed.Feed
	granted     raftstore.Permissions
	cost, reads int
}

func (s *session) checkGuestTxn(ctx context.Context, t raftstore.Txn) (err error) {
	g := guestCheck{session: s, granted: raftstore.Permissions{{Name: s.worker}}}
	g.share, err = s.feed.Await(ctx)
	if err != nil {
		return err
	}

	x, err := s.awaitIndex(ctx, s.cfg.Store.Revision())
	if err != nil {
		return err
	}

	if node := x.Node(s.worker); s.cfg.Permissions != nil {
		node.Name, node.Status = s.worker, state.NodeStatus{} // that is the worker's own word
		err = retry.CatchPanic(func() error {
			g.granted[0].Read, g.granted[0].Write = s.cfg.Permissions(node)
			return nil
		})
	}

	if err == nil {
		err = g.checkTxn(ctx, &t)
	}

	for s.budget.takeTokens(ctx, max(g.cost+g.reads/readsPerToken, 1)) != nil { // an error would be a denial
		if !retry.Sleep(ctx, s.budget.patience) {
			return ctx.Err()
		}
	}

	return err
}

func (g *guestCheck) checkTxn(ctx context.Context, t *raftstore.Txn) error {
	g.reads += len(t.If) + len(t.Then) + len(t.Else)
	for _, c := range t.If {
		g.cost += len(c.Bytes) / bytesPerToken
		// The fence of a pod that has left must fail as a conflict. It tells nothing but a number.
		if c.Range == nil && strings.HasPrefix(c.Key, schema.Placements) {
			continue
		}
		if err := g.checkOp(ctx, t, raftstore.Op{Kind: raftstore.GetKey, Key: c.Key, Range: c.Range}); err != nil {
			return err
		}
	}

	for _, op := range slices.Concat(t.Then, t.Else) {
		if err := g.checkOp(ctx, t, op); err != nil {
			return err
		}
	}

	return nil
}

// checkOp is for an operation of t itself.
func (g *guestCheck) checkOp(ctx context.Context, t *raftstore.Txn, op raftstore.Op) error {
	isOneKey := op.Range == nil && op.Query == nil
	switch {
	case op.Kind == raftstore.Nested && op.Txn != nil:
		return g.checkTxn(ctx, op.Txn)
	case op.Kind == raftstore.GetKey && isOneKey && g.share.Holds(op.Key):
		kv, _ := g.cfg.Store.Get(ctx, op.Key, raftstore.Local())
		g.reads += len(kv.Value) / bytesPerToken
		return nil
	case op.Kind != raftstore.GetKey:
		g.cost += 1 + len(op.Value)/bytesPerToken
	}

	err := g.granted.Check([]string{g.worker}, raftstore.Txn{Then: []raftstore.Op{op}})
	if err != nil && isOneKey && g.checkStorageWrite(ctx, t, op) == nil {
		return nil
	}

	var denied interface{ Violation() string }
	if errors.As(err, &denied) {
		return fmt.Errorf("%s; see cluster.WorkerRules.Permissions", denied.Violation())
	}

	return err
}
