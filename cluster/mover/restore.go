package mover

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RestoreOptions are the options of [Restore].
type RestoreOptions struct {
	// Force replaces the files that the claim has, and deletes its pods that nothing would replace. Default: a claim
	// that has any file or directory, or such a pod, is refused.
	Force bool
	// Node is the node for a claim that has no storage yet. A claim that is on another node is refused. Default: the
	// claim's node, or else a node that takes pods.
	Node string
}

// Restore replaces all files of the claim with the given namespace/name by the files of a backup, and returns when the
// transfer has ended. The backup is any tar archive that is compressed with gzip, and may be of another claim or class.
//
// The claim's node first unpacks the whole backup beside the claim, and so needs room for both. Until then the claim's
// files and pods are not touched, and the end of ctx abandons the restore. The pods are then evicted within their
// disruption budgets, and the files are exchanged. The exchange does not depend on the call, as with [Move].
//
// The claim must exist. A claim without storage gets its storage before the backup is read, and keeps the storage if
// the restore fails.
//
// Errors: [ErrNotEmpty]; [ErrDamaged]; the errors of [Move]; the errors of r.
func Restore(ctx context.Context, n *cluster.Node, claim string, r io.Reader, opts RestoreOptions) (Transfer, error) {
	s, err := asServer(n)
	if err != nil {
		return Transfer{}, err
	}

	t, err := s.restore(ctx, claim, r, opts)
	if err != nil {
		return t, fmt.Errorf("mover: restoring claim %.200s: %w", claim, err)
	}

	return t, nil
}

func (s server) restore(ctx context.Context, claim string, backup io.Reader, opts RestoreOptions) (Transfer, error) {
	r, err := s.planRestore(ctx, claim, opts)
	if err != nil {
		return Transfer{}, err
	}

	if err := s.upload(ctx, r, backup); err != nil {
		return Transfer{}, err
	}
	if err := s.begin(ctx, r); err != nil { // the node removes the copy by itself
		return Transfer{}, err
	}

	return s.await(ctx, r)
}

func (s server) planRestore(ctx context.Context, claim string, opts RestoreOptions) (record, error) {
	active, isActive, err := s.findActive(ctx, claim)
	if err != nil {
		return record{}, err
	}
	if isActive {
		return record{}, conflictError(active)
	}

	p, err := s.newPlanner(ctx)
	if err != nil {
		return record{}, err
	}
	if err := p.checkServers(ctx); err != nil {
		return record{}, err
	}

	located, node, err := s.locate(ctx, claim)
	if errors.Is(err, errUnbound) {
		located, node, err = p.provide(ctx, claim, opts.Node)
	}
	if err != nil {
		return record{}, err
	}

	if opts.Node != "" && opts.Node != node {
		return record{}, errorOf(raftstore.ErrConflict, "it is on node %s", node)
	}

	if !opts.Force {
		if err := p.checkPodsReturn(ctx, p.users[claim], node); err != nil {
			return record{}, err
		}
	}

	r := s.newRecord(KindRestore, node, node, []part{located})
	r.Force = opts.Force
	return r, p.checkUp(node)
}

// provide gives a claim its storage, as its first pod would.
func (p *planner) provide(ctx context.Context, claim, wanted string) (_ part, node string, _ error) {
	awaited, err := new(schema.Rejoining).AwaitedNode(ctx, p.Store)
	if err != nil {
		return part{}, "", err
	}
	if awaited != "" {
		return part{}, "", errorOf(ErrUnavailable,
			"node %s may have its data from before the store was restored; start that node, or forget it", awaited)
	}

	g, err := p.groupAround(ctx, "", claim)
	if err != nil {
		return part{}, "", err
	}

	node, err = p.chooseTarget(ctx, g, wanted)
	if err != nil {
		return part{}, "", err
	}

	_, err = p.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := p.Claims.BindTx(tx, claim, node); err != nil {
			return err
		}

		_, _, err := locateTx(tx, claim) // it refuses a volume of another kind, and so undoes the binding
		return err
	})

	if err != nil {
		return part{}, "", err
	}

	return p.locate(ctx, claim)
}

// upload returns when the node has a whole copy in the transfer's stage.
func (s server) upload(ctx context.Context, r record, backup io.Reader) error {
	q := r.request(opExtract, 0)
	q.Need = r.Parts[0].need()

	target, err := s.openOnNode(ctx, r.To, q)
	if err != nil {
		return err
	}
	defer target.close()

	source := &watchedReader{reader: backup}
	_, err = io.Copy(target, source)
	if source.err != nil {
		return fmt.Errorf("reading the backup: %w", source.err)
	}

	if err == nil {
		err = target.end(answer{})
	}
	if err == nil {
		_, err = target.awaitAnswer()
	}

	return nameNode(r.To, err)
}
