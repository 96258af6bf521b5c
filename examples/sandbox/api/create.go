package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxPairBytes bounds the variables of a sandbox, and its labels. Each request reads them.
const maxPairBytes = 32 << 10

// spec is what a client asks for.
type spec struct {
	Pool     string            `json:"pool,omitempty"`
	Snapshot string            `json:"snapshot,omitempty"`
	TTL      int64             `json:"ttl"` // in seconds
	Allow    []string          `json:"allow,omitempty"`
	Deny     []string          `json:"deny,omitempty"`
	Visits   visits            `json:"visits,omitzero"`
	Env      map[string]string `json:"env,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"` // never the pod's, since those select policies
	Sleep    bool              `json:"sleep,omitempty"`  // at its expiry
}

func (s spec) check() error {
	err := errors.Join(
		checkTTL(s.TTL, maxLife), checkPairs("env", s.Env), checkPairs("labels", s.Labels), s.Visits.check(),
	)
	if err != nil {
		return err
	}

	if s.Snapshot == "" {
		return checkName("pool", s.Pool)
	}
	if s.Pool != "" {
		return invalid("pool", "excludes snapshot")
	}

	return checkSnapshotName("snapshot", s.Snapshot)
}

// checkPairs quotes no value, which may be a secret.
func checkPairs(field string, pairs map[string]string) error {
	size := 0
	for name, value := range pairs {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(value, "\x00") {
			return invalid(field, `must have no NUL, and no name that is empty or contains "="`)
		}
		size += len(name) + len(value) + 2
	}

	if size > maxPairBytes {
		return invalid(field, "has %d bytes; must have at most %d", size, maxPairBytes)
	}

	return nil
}

// equals compares the stored forms, in which an empty list is the same as none.
func (s spec) equals(other spec) bool {
	mine, myErr := json.Marshal(s)
	theirs, theirErr := json.Marshal(other)
	return myErr == nil && theirErr == nil && bytes.Equal(mine, theirs)
}

// create returns a sandbox once it runs. The same name and spec give the same sandbox. Without a name the call cannot
// be repeated, so a sandbox that does not start is then deleted.
func (a *account) create(ctx context.Context, name string, want spec) (sandbox, error) {
	draft := record{Name: name, ID: randomName(), Spec: want}
	if name == "" { // messages have the name, and such a client knows only the ID
		draft.ID = newName()
		draft.Name = draft.ID
	}

	box, rev, err := a.findOrAdd(ctx, draft)
	if err != nil {
		return sandbox{}, err
	}

	started, err := box.awaitCreation(ctx, rev)
	if err != nil && name == "" {
		ctx, cancel := outlastClient(ctx)
		defer cancel()

		_ = box.delete(ctx) // otherwise it expires
	}

	return started, err
}

// findOrAdd checks the quota and writes the rows, the pod and the policy in one transaction, so nothing is ever undone.
func (a *account) findOrAdd(ctx context.Context, draft record) (sandbox, raftstore.Revision, error) {
	name, want := draft.Name, draft.Spec
	if err := errors.Join(checkName("name", name), want.check()); err != nil {
		return sandbox{}, 0, err
	}

	pods := &taker{Service: a.Service, opts: workload.TakeOptions{
		Owner:        a.sandboxes.Prefix() + name,
		TTL:          time.Duration(want.TTL) * time.Second,
		SaveAtExpiry: want.Sleep,
		Protected:    true,
		Spread:       true,
	}}

	for {
		var box sandbox
		rev, err := a.update(ctx, func(tx *raftstore.Tx) (err error) {
			box, err = a.openTx(tx, name)
			if errors.Is(err, raftstore.ErrNotFound) {
				box, err = a.addTx(ctx, tx, draft, pods)
			}
			return err
		})

		if errors.Is(err, errUncheckedSnapshot) {
			if err := a.checkSnapshot(ctx, want.Snapshot); err != nil {
				return sandbox{}, 0, err
			}
			continue
		}

		if err == nil && !box.Spec.equals(want) {
			return sandbox{}, 0, fmt.Errorf("sandbox %s has other options: %w", name, errInUse)
		}
		if !errors.Is(err, errUnfitNode) {
			return box, rev, err
		}
	}
}

func (b sandbox) awaitCreation(ctx context.Context, rev raftstore.Revision) (sandbox, error) {
	b, err := b.awaitStart(ctx)
	if err != nil || len(b.Spec.Allow) == 0 {
		return b, err
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	return b, b.awaitNode(ctx, rev)
}

func (a *account) addTx(ctx context.Context, tx *raftstore.Tx, draft record, pods *taker) (sandbox, error) {
	name, want := draft.Name, draft.Spec
	if err := a.makeRoomTx(tx, name); err != nil {
		return sandbox{}, err
	}

	from := snapshot{Pool: want.Pool}
	if want.Snapshot != "" {
		row, err := a.snapshots.GetTx(tx, want.Snapshot)
		if err != nil {
			return sandbox{}, orMissing(err, "snapshot", want.Snapshot)
		}
		if row.Value.Image == "" {
			return sandbox{}, invalid("snapshot", "is not complete")
		}
		if a.needsCheck(row.Value) {
			return sandbox{}, errUncheckedSnapshot
		}
		from = row.Value
	}

	pod, err := pods.obtainPodTx(ctx, tx, from.Pool, from.Image)
	if err != nil {
		return sandbox{}, err
	}

	if err := a.allowTx(tx, pod, want.network()); err != nil {
		return sandbox{}, err
	}

	now := time.Now()
	row := record{
		Name: name, Spec: want, Pool: from.Pool, PodKey: pod.Key(), ID: draft.ID, Token: randomName(),
		Created: now, Started: now, Expires: pod.Expires, IsOldKind: !pod.KeepFiles,
	}

	return sandbox{record: row, owner: a}, a.storeTx(tx, row)
}

// makeRoomTx enforces the quota. The row of an expired sandbox stays until its name or its place is needed.
func (a *account) makeRoomTx(tx *raftstore.Tx, freeName string) error {
	if err := a.deleteTx(tx, freeName); err != nil {
		return err
	}

	names := slices.DeleteFunc(namesTx(tx, a.sandboxes.Prefix()), func(name string) bool { return name == freeName })
	used, quota := len(names), a.key.Quota.Sandboxes
	for _, name := range names {
		if used < quota {
			break
		}

		_, err := a.findTx(tx, name)
		if errors.Is(err, raftstore.ErrNotFound) {
			used--
			err = a.deleteTx(tx, name)
		}
		if err != nil {
			return err
		}
	}

	if used >= quota {
		return fmt.Errorf("the key may have %d sandboxes, with those that sleep or have ended: %w", quota, errQuota)
	}

	return nil
}
