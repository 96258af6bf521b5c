package setview

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Clients can label, annotate and delete the objects that stand for templates. The rest follows from the set, which in
// Kubernetes would write it back.

func (v templateView) writeChange(tx *raftstore.Tx, c *kube.Change) error {
	r := kube.TxReader{Tx: tx}
	e, err := v.stored.Read(r, c.Name)
	if err != nil {
		return err
	}

	if e != nil || c.Old == nil {
		v.skipRevision(tx, c)
		if c.Remove {
			v.uncoverTemplate(tx, c.Name)
		}
		return v.stored.Write(tx, c)
	}

	s, t := v.findTemplate(r, c.Name)
	if t == nil {
		return storage.ErrStale
	}
	if c.Delete == nil {
		v.putSide(tx, c, s, t)
		return nil
	}

	isCurrent := t.Hash == s.newestTemplate().Hash
	if s.Kind != "Deployment" && isCurrent && !v.hasStoredCopy(r, c.Old, s) {
		return c.Forbid("it is the current revision of the %s %s, which would create it again", s.Kind, s.name.Name)
	}

	return s.deleteTemplate(tx, c, t.TemplateStatus)
}

// uncoverTemplate gives a template the version of the transaction that removes the stored object with its name. A watch
// shows the template with that version, so each update that is based on the event would otherwise be a conflict.
func (v templateView) uncoverTemplate(tx *raftstore.Tx, name kube.Name) {
	r := kube.TxReader{Tx: tx}
	if _, t := v.findTemplate(r, name); t != nil {
		storage.ReadSide(r, t.revision, name).PutTx(tx, t.revision.Key)
	}
}

// putSide keeps the labels and annotations that a client has added, beside the template's revision.
func (v templateView) putSide(tx *raftstore.Tx, c *kube.Change, s *source, t *template) {
	derived, _ := v.deriveObject(s, t, c.Name)
	written := c.NewMeta()

	changesRest := !reflect.DeepEqual(kube.Without(c.Old, "metadata"), kube.Without(c.New, "metadata")) ||
		!reflect.DeepEqual(written.OwnerReferences, derived.OwnerReferences) || len(written.Finalizers) > 0
	if changesRest {
		c.Warnings.Addf("the %s %s decides all but the labels and annotations of this %s; change the %[1]s instead",
			s.Kind, s.name.Name, c.Type.Kind)
	}

	added := func(all, derived map[string]string) map[string]string {
		maps.DeleteFunc(all, func(key, _ string) bool { _, isDerived := derived[key]; return isDerived })
		return all
	}

	storage.Side{Metadata: metav1.ObjectMeta{
		Labels:        added(written.Labels, derived.Labels),
		Annotations:   added(written.Annotations, derived.Annotations),
		ManagedFields: written.ManagedFields,
	}}.PutTx(tx, t.revision.Key)
}

// hasStoredCopy reports whether a client has stored a ControllerRevision of the set with the same template.
func (v templateView) hasStoredCopy(r kube.Reader, revision *kube.Object, s *source) bool {
	ofNamespace := raftstore.Range{Prefix: v.stored.Prefixes[0] + s.name.Namespace + "/", KeysOnly: true}
	for _, kv := range slices.Collect(r.Range(ofNamespace)) {
		e, _ := v.stored.Read(r, v.stored.Names(r, kv.Key)[0]) // a row that cannot be read is no copy
		if e != nil && metav1.IsControlledBy(e.Meta, &s.side.Metadata) &&
			reflect.DeepEqual(e.Object().Object["data"], revision.Object["data"]) {
			return true
		}
	}

	return false
}

// maxLeftBytes fits in a transaction, which holds 3 MiB. Otherwise a set with a large history could not be deleted.
const maxLeftBytes = 2 << 20

// leaveTemplates stores the objects of a set's templates without their owner, in the transaction that removes the set.
// The newest come first, and those that do not fit are lost.
func (v templateView) leaveTemplates(tx *raftstore.Tx, s *source) error {
	room := maxLeftBytes
	for _, t := range slices.Backward(s.status.Templates) {
		name := kube.Name{Namespace: s.name.Namespace, Name: s.nameObjectOf(t)}
		e, err := v.readEntry(s.reader, name)
		if err != nil {
			return fmt.Errorf("reading the revision %s: %w", name, err)
		}
		if e == nil || !e.Derived || e.Size() > room {
			continue
		}

		room -= e.Size()
		left := e.Object()
		left.SetOwnerReferences(nil)
		if err := v.stored.Write(tx, &kube.Change{Name: name, New: left}); err != nil {
			return fmt.Errorf("storing the revision %s: %w", name, err)
		}
	}

	return nil
}

// revisionSkip says that the revisions after a template's number are shown as higher by some count.
type revisionSkip struct {
	After int   `json:"after"`
	By    int64 `json:"by"`
}

const maxRevisionSkips = 100

// showRevision returns the number of a ControllerRevision.
func (s *source) showRevision(number int) int64 {
	shown := int64(number)
	for _, skip := range s.notes.Skips {
		if number > skip.After {
			shown += skip.By
		}
	}
	return shown
}

// skipRevision makes the next revision of a set follow a ControllerRevision that a client gives to the set. An
// adopted revision is part of the set's past, so the current revision follows it too.
func (v templateView) skipRevision(tx *raftstore.Tx, c *kube.Change) {
	owner := metav1.GetControllerOfNoCopy(c.New)
	if c.Type.Kind != "ControllerRevision" || owner == nil || c.Delete != nil {
		return
	}

	isAdoption := c.Old != nil && metav1.GetControllerOfNoCopy(c.Old) == nil
	for _, k := range v.owners {
		s, exists := k.readSource(kube.TxReader{Tx: tx}, kube.Name{Namespace: c.Name.Namespace, Name: owner.Name})
		after := s.newestTemplate().Number
		if isAdoption {
			after = max(after-1, 0)
		}

		ahead := min(kube.Field[int64](c.New, "revision"), 1<<53) - (s.showRevision(after+1) - 1)
		if !exists || s.uid() != owner.UID || ahead <= 0 || len(s.notes.Skips) == maxRevisionSkips {
			continue
		}

		s.notes.Skips = append(s.notes.Skips, revisionSkip{after, ahead})
		s.side.Rest = kube.Encode(s.notes)
		s.side.PutTx(tx, s.row.Key)
	}
}
