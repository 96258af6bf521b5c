package mover

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Kind says what a [Transfer] does.
type Kind string

// The kinds of transfers.
const (
	KindMove    Kind = "Move"    // copies claims to another node
	KindAdopt   Kind = "Adopt"   // gives claims to the node that has their data: see MoveOptions.Adopt
	KindRestore Kind = "Restore" // replaces the files of a claim
)

// Phase says how far a [Transfer] has come.
type Phase string

// The phases of a transfer, in their order. The claims are held from Stopping until Cleaning, so no pod starts with the
// claims.
const (
	Copying    Phase = "Copying"    // the files are copied while the pods run; only a move has this phase
	Stopping   Phase = "Stopping"   // the pods are evicted, and a move copies what has changed
	Installing Phase = "Installing" // the target has a whole copy, and puts the copy in place
	Cleaning   Phase = "Cleaning"   // the copy that is no longer needed is removed
	Succeeded  Phase = "Succeeded"
	Failed     Phase = "Failed"
)

// Transfer is the state of a move or of a restore. The store keeps a transfer for an hour after the transfer has ended,
// or until the next transfer of one of its claims begins.
type Transfer struct {
	ID     string   `json:"id"`
	Kind   Kind     `json:"kind"`
	Claims []string `json:"claims"` // namespace/name, sorted
	// From is the node that had the claims, and To is the node that gets the data. A restore has the same node in both.
	From  string `json:"from"`
	To    string `json:"to"`
	Phase Phase  `json:"phase"`
	// Message says what the transfer waits for, why the transfer has failed, or what a successful transfer has left.
	Message string `json:"message,omitempty"`
	// Bytes is the room that the claims of a move took when the move began. Sent is the number of bytes that From has
	// sent. Sent grows when a pass over the files ends, and lacks the passes whose leader has failed.
	Bytes int64 `json:"bytes,omitempty"`
	Sent  int64 `json:"sent,omitempty"`
}

// HasEnded reports whether the transfer has succeeded or failed.
func (t Transfer) HasEnded() bool { return t.Phase == Succeeded || t.Phase == Failed }

// record is a row of schema.Transfers. Only the leader changes it, but for Cancelled.
type record struct {
	Transfer

	Cluster   string `json:"cluster"` // the ID of the store, which a restore changes
	Parts     []part `json:"parts"`   // in the order of Claims
	Force     bool   `json:"force,omitempty"`
	Cancelled bool   `json:"cancelled,omitempty"`

	// Attempt counts the passes over the files. A node refuses the pass of a former leader.
	Attempt uint64 `json:"attempt,omitempty"`
	// Discard is the node whose copy has yet to be retired, in the phase Cleaning.
	Discard string `json:"discard,omitempty"`
	// IsReturning means that the target has failed in the phase Cleaning, and the source is to get the claims back.
	IsReturning bool `json:"isReturning,omitempty"`

	Failure *failure  `json:"failure,omitempty"` // from the phase Cleaning on
	Ended   time.Time `json:"ended,omitzero"`
}

// progress is what a node needs to know of a transfer. It is zero if the node takes no part in such a transfer.
type progress struct {
	Phase     Phase  `json:"phase,omitempty"`
	Attempt   uint64 `json:"attempt,omitempty"`
	IsSource  bool   `json:"isSource,omitempty"`
	IsDiscard bool   `json:"isDiscard,omitempty"`
}

func (s server) records() *table.Table[record] { return table.New[record](s.Store, schema.Transfers) }

const idLength = 16

// newID has only lower-case letters and digits, since it names directories.
func newID() string { return strings.ToLower(rand.Text()[:idLength]) }

func isID(text string) bool {
	return len(text) == idLength && strings.Trim(text, "abcdefghijklmnopqrstuvwxyz234567") == ""
}

func (s server) newRecord(kind Kind, from, to string, parts []part) record {
	r := record{
		Transfer: Transfer{ID: newID(), Kind: kind, From: from, To: to, Phase: Stopping},
		Cluster:  s.Store.Stats().Cluster,
		Parts:    parts,
	}
	if kind == KindMove {
		r.Phase = Copying
	}

	for _, p := range parts {
		r.Claims = append(r.Claims, p.Claim)
		r.Bytes += p.Usage.Bytes
	}

	return r
}

func (r record) request(op string, index int) request {
	return request{Op: op, Transfer: r.ID, Part: index, Attempt: r.Attempt, Place: r.Parts[index].Place, Force: r.Force}
}

func (r record) sharesClaimWith(other record) bool {
	return slices.ContainsFunc(r.Claims, func(key string) bool { return slices.Contains(other.Claims, key) })
}

func (s server) listRecords(ctx context.Context) (all []record, _ error) {
	for row, err := range s.records().All(ctx) {
		if err != nil {
			return nil, fmt.Errorf("reading the transfers: %w", err)
		}
		all = append(all, row.Value)
	}
	return all, nil
}

// findActive returns the transfer of a claim that has not ended.
func (s server) findActive(ctx context.Context, claim string) (_ record, exists bool, _ error) {
	all, err := s.listRecords(ctx)
	for _, r := range all {
		if !r.HasEnded() && slices.Contains(r.Claims, claim) {
			return r, true, nil
		}
	}
	return record{}, false, err
}

func conflictError(active record) error {
	return errorOf(raftstore.ErrConflict, "%s is part of another transfer (%s to %s); wait for that, or cancel it",
		active.Claims[0], active.Kind, active.To)
}

// beginTx stores a transfer, which the leader then carries out.
func (s server) beginTx(tx *raftstore.Tx, r record) error {
	for kv := range tx.Range(raftstore.Range{Prefix: schema.Transfers}) {
		other, err := s.records().GetTx(tx, kv.Key[len(schema.Transfers):])
		if err != nil || !r.sharesClaimWith(other.Value) {
			continue
		}
		if !other.Value.HasEnded() {
			return conflictError(other.Value)
		}
		tx.Delete(kv.Key)
	}

	for _, p := range r.Parts {
		if !p.isOnTx(tx, r.From) {
			return errorOf(raftstore.ErrConflict, "the claim %s has changed meanwhile", p.Claim)
		}
	}

	return s.records().PutTx(tx, r.ID, r)
}

func (s server) begin(ctx context.Context, r record) error {
	_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error { return s.beginTx(tx, r) })
	return err
}

const pollInterval = 100 * time.Millisecond

// await returns when a transfer has ended, with the error that has ended it.
func (s server) await(ctx context.Context, r record) (Transfer, error) {
	for !r.HasEnded() {
		if !retry.Sleep(ctx, pollInterval) {
			return r.Transfer, unfinishedError(ctx, r)
		}

		row, err := s.records().Get(ctx, r.ID, raftstore.Local())
		if errors.Is(err, raftstore.ErrNotFound) { // this server may lag behind
			row, err = s.records().Get(ctx, r.ID)
		}

		if errors.Is(err, raftstore.ErrNotFound) {
			return r.Transfer, errorOf(raftstore.ErrConflict, "the transfer has ended, and another has begun")
		}
		if err != nil && ctx.Err() != nil {
			return r.Transfer, unfinishedError(ctx, r)
		}
		if err != nil {
			return r.Transfer, fmt.Errorf("reading the transfer: %w", err)
		}

		r = row.Value
	}

	if r.Failure != nil {
		return r.Transfer, r.Failure
	}

	return r.Transfer, nil
}

// unfinishedError tells a caller whose context has ended what the transfer waits for.
func unfinishedError(ctx context.Context, r record) error {
	waiting := strings.TrimSuffix(string(r.Phase)+": "+r.Message, ": ")
	return fmt.Errorf("the transfer goes on (%s): %w", waiting, context.Cause(ctx))
}

// List returns the transfers that are under way or have recently ended, in no particular order.
//
// Errors: cluster.ErrNoStore on a worker, and the errors of the store.
func List(ctx context.Context, n *cluster.Node) ([]Transfer, error) {
	s, err := asServer(n)
	if err != nil {
		return nil, err
	}

	records, err := s.listRecords(ctx)
	if err != nil {
		return nil, fmt.Errorf("mover: %w", err)
	}

	var all []Transfer
	for _, r := range records {
		all = append(all, r.Transfer)
	}

	return all, nil
}

// Cancel abandons the transfer of the claim with the given namespace/name, and returns the transfer when it has ended.
// The claims stay where they were, with their files, and their pods can run again. Cancel works while the source or the
// target is down. A transfer whose new copy is already in use succeeds all the same, and then has the phase Succeeded.
// A restore whose node went down in the phase Installing may have replaced the files, and its Message says so.
// If the claim has no transfer under way, Cancel returns the zero Transfer.
//
// Errors: cluster.ErrNoStore on a worker, ctx's error, and the errors of the store.
func Cancel(ctx context.Context, n *cluster.Node, claim string) (Transfer, error) {
	s, err := asServer(n)
	if err != nil {
		return Transfer{}, err
	}

	t, err := s.cancel(ctx, claim)
	if err != nil && !t.HasEnded() {
		return t, fmt.Errorf("mover: cancelling the transfer of claim %.200s: %w", claim, err)
	}

	return t, nil
}

func (s server) cancel(ctx context.Context, claim string) (Transfer, error) {
	r, exists, err := s.findActive(ctx, claim)
	if !exists {
		return Transfer{}, err
	}

	_, err = s.records().Update(ctx, r.ID, func(r *record) error {
		r.Cancelled = true
		return nil
	})

	if err != nil {
		return r.Transfer, err
	}

	return s.await(ctx, r)
}
