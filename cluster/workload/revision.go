package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Revision is a version of a set's template. A revision is stored while any pod uses it, and while it is within
// Set.History.
type Revision struct {
	Number int    `json:"number"` // as in [TemplateStatus]
	Hash   string `json:"hash"`
	// ReplicaSet is as in [TemplateStatus].
	ReplicaSet ReplicaSetRef `json:"replicaSet,omitzero"`
	// Selector is what the labels of the template's pods must keep matching, or nil: see Set.Selector.
	Selector *clusterparts.Selector `json:"selector,omitempty"`
	// Pod is the template as it was read from Row. A later version of the program may read more fields of Row.
	Pod      Pod             `json:"pod"`
	Manifest json.RawMessage `json:"manifest,omitempty"` // Set.Manifest
	Row      json.RawMessage `json:"row"`                // the last version of the row that had this template
}

func revisionKey(owner, hash string) string { return revisionPrefix + owner + "|" + hash }

// RevisionOf returns the revision that a pod was made from. In the revision, a container runtime finds the pod's whole
// manifest, and any Run finds the row that the pod was created for. Errors: raftstore.ErrNotFound if no set created the
// pod or the set is gone, and the errors of the store.
func RevisionOf(ctx context.Context, store *raftstore.Store, p Pod) (Revision, error) {
	return readRevision(ctx, store, p.Owner, p.Origin.Template)
}

// RevisionOn is [RevisionOf] for any store, such as Running.LocalKV, which workers have too.
func RevisionOn(ctx context.Context, store table.Store, p Pod) (Revision, error) {
	return readRevision(ctx, store, p.Owner, p.Origin.Template)
}

// readRevision reads the local replica, where a revision arrives before or with whatever refers to it.
func readRevision(ctx context.Context, store table.Store, owner, hash string) (r Revision, err error) {
	kv, err := store.Get(ctx, revisionKey(owner, hash), raftstore.Local())
	if err == nil {
		err = json.Unmarshal(kv.Value, &r)
	}
	return r, err
}

func (t *ownedRows) readHistory(ctx context.Context, key string) (all []Revision, err error) {
	kv, s, err := t.readRowAndStatus(ctx, key)
	if err != nil {
		return nil, err
	}

	for _, template := range s.Templates {
		r, err := readRevision(ctx, t.store, kv.Key, template.Hash)
		if ignoreNotFound(err) != nil {
			return nil, err
		}
		r.Number = template.Number
		if err == nil {
			all = append(all, r)
		}
	}

	return all, nil
}

func (t *ownedRows) rollBack(ctx context.Context, key string, number int) (raftstore.Revision, error) {
	history, err := t.readHistory(ctx, key)
	if err == nil {
		err = t.checkScaledReplicas(ctx, key)
	}
	if err != nil {
		return 0, err
	}
	return t.rollBackRow(ctx, key, history, number)
}

func (o Owner[T]) rollBackRow(key string, row *T, history []Revision, number int) error {
	var content, written string
	current, err := o.convertRow(key, *row)
	if err == nil {
		content = current.templateHash()
		written = current.writtenHash()
	}

	isCurrent := func(r Revision) bool {
		rolled := r.Pod.Annotations[schema.AnnotationConfigChanges] != ""
		if r.Hash == content || written == "" && !rolled {
			return r.Hash == content
		}
		earlier, err := o.decodeRow(key, r.Row)
		return err == nil && (written != "" && earlier.writtenHash() == written || earlier.templateHash() == content)
	}

	for _, r := range slices.Backward(history) {
		if number == 0 && isCurrent(r) || number != 0 && r.Number != number {
			continue
		}
		if earlier, err := o.decodeRow(key, r.Row); err == nil && o.Rollback == nil && content != "" {
			if err := checkRollback(key, &current, &earlier); err != nil {
				return err
			}
		}
		return o.restoreRow(row, r)
	}

	return fmt.Errorf("workload: %s has no such revision to roll back to: %w", key, raftstore.ErrNotFound)
}

func (o Owner[T]) restoreRow(row *T, r Revision) (err error) {
	var earlier T
	if err := json.Unmarshal(r.Row, &earlier); err != nil {
		return fmt.Errorf("workload: decoding revision %d: %w", r.Number, err)
	}
	if o.Rollback != nil {
		earlier, err = o.Rollback(*row, earlier)
	}
	*row = earlier
	return err
}
